import t from 'tap'
import { Telepathine } from '../../../lib/index.js'
import { type Logger, shortErrorMessage, maxProblemsPerKind, Problems } from '../../../lib/peer/health/problems.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { World } from '../../fixtures/world.js'
import { Logged } from '../fixtures/logged.js'

const finding = { kind: 'push', subject: 'mail', cause: 'it threw', remedy: 'catch it' } as const

function watching(logger: Logger) {
  const world = new World()
  const problems = new Problems(world.clock, () => 'a:1', logger)
  problems.isEnabled = true
  return { world, problems }
}

t.test('a recurring problem is logged once when it starts and once when it is resolved', async (t) => {
  const log = new Logged()
  const { world, problems } = watching(log)
  for (; world.now < 10_000; world.now += 1_000) {
    problems.report(finding, 3_000)
    problems.expire()
  }
  t.strictSame([log.warnings, log.infos], [['telepathine a:1: it threw; catch it'], []])
  world.now += 2_000
  problems.expire()
  t.strictSame(log.infos, ['telepathine a:1: resolved 12 s after it was reported: it threw'])
  t.strictSame([problems.counts.push, problems.totalCounts.push, problems.active], [0, 1, []])
})

t.test('untrusted text cannot inject lines, flood the log or crowd out other kinds of problems', async (t) => {
  const log = new Logged()
  const { problems } = watching(log)
  const cause = `a\n\u009b\u202e${'x'.repeat(9_999)}`
  for (let i = 0; i < 100; i++) problems.report({ ...finding, subject: `${i}`, cause })
  problems.report({ ...finding, kind: 'queue' })
  t.equal(log.warnings.length, maxProblemsPerKind + 1)
  t.match(log.warnings[0], /^telepathine a:1: a\\u000a\\u009b\\u202ex{1,400}; catch it$/)
  t.equal(shortErrorMessage(Object.create(null)), 'a value with no string representation')
})

t.test('a logger that throws causes a warning, and a logger without warn() and info() is rejected', async (t) => {
  const fail = (): never => {
    throw new Error('disk full')
  }
  const { problems } = watching({ warn: fail, info: fail })
  t.match(await captureWarnings(() => problems.report(finding)), [/warn\(\) must not throw, got disk full/])
  t.throws(() => new Telepathine(0, [], { logger: console.log as never }), /logger must be .* methods warn, info/)
})

t.test('a logger that returns a rejected promise causes a warning, not an unhandled rejection', async (t) => {
  const fail = (): Promise<never> => Promise.reject(new Error('server gone'))
  const { problems } = watching({ warn: fail, info: fail })
  t.match(await captureWarnings(() => problems.report(finding)), [/warn\(\) must not throw, got server gone/])
})
