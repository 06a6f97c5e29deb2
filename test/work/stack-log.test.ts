import { inspect } from 'node:util'
import t from 'tap'
import { defineEntity, Entities } from '../../lib/entities/index.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { logStack } from '../../lib/work/stack-log.js'
import { Simulation } from '../../simulation/index.js'
import { until } from '../fixtures/until.js'
import { queued } from '../http/fixtures/queued.js'

function recording() {
  const lines: string[] = []
  const note = (level: string) => (line: string) => void (line.includes('stack of') && lines.push(`${level} ${line}`))
  return { lines, logger: { warn: note('warn'), info: note('info') } }
}

function faultyStep(): never {
  throw new RangeError('two\nlines\u001b[2J', { cause: new TypeError('inner') })
}

t.test("a handler's stack trace is logged on one line, but is not exposed in errors or diagnostics", async (t) => {
  const { lines, logger } = recording()
  const { peer, work } = await queued(t, { logger })
  work.serve('mail', faultyStep, { durable: true })
  const errors = [await work.request('mail').catch((error: unknown) => error)]
  await work.push('mail')
  await until(() => lines.length === 2)
  errors.push(await work.outcome(await work.enqueue('mail', 1, { attempts: 1 })).catch((error: unknown) => error))
  t.match(lines, [/^info .* call of "mail"/, /^warn .* push of "mail"/, /^warn .* job of "mail"/])
  for (const line of lines)
    t.match(line, /: RangeError: two\\u000alines\\u001b\[2J at \S*faultyStep.*; caused by TypeError: inner at /)
  t.notMatch(inspect([errors, getPeerPort(peer).problems.active], { depth: 9 }), 'faultyStep')
})

t.test('logs the stack trace when an entity method throws', async (t) => {
  const { lines, logger } = recording()
  const { work } = await queued(t, { logger })
  const rooms = new Entities(work, defineEntity('room', { methods: { faultyStep } }))
  await t.rejects(rooms.get('a').faultyStep())
  t.match(lines, [/call of "room": RangeError.*faultyStep/])
})

t.test('rate-limits logged stack traces per distinct trace, per service name and in total', async (t) => {
  const { lines, logger } = recording()
  const sim = new Simulation({ peers: 1, options: { logger } })
  const linesOf = (nameOf: (n: number) => string, frameOf: (n: number) => number): number => {
    for (let n = 0; n < 100; n++)
      logStack(getPeerPort(sim.peers[0]!), 'job', nameOf(n), { stack: `Error: ${n}\n    at f${frameOf(n)}` })
    return lines.splice(0).length
  }
  t.equal(
    linesOf(
      () => 'same',
      () => 0,
    ),
    1,
  )
  t.equal(
    linesOf(() => 'noisy', Number),
    5,
  )
  t.equal(linesOf(String, Number), 44)
  await sim.run(61_000)
  t.equal(linesOf(String, Number), 50)
})
