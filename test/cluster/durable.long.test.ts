import { appendFileSync } from 'node:fs'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { CallError } from '../../lib/work/index.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { Audit, type Work } from '../queue/fixtures/chaos/audit.js'
import { History } from '../queue/fixtures/chaos/history.js'
import type { EngineName } from '../queue/fixtures/chaos/plan.js'
import { chaos } from '../queue/fixtures/chaos.js'
import { missing } from '../queue/fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

/**
 * Injects worker and engine failures while jobs are running, and asserts that no job violates the delivery guarantees.
 */
async function survives(t: Test, engine: EngineName, seeds: number): Promise<void> {
  for await (const { seed, stored, violations } of chaos(engine, 1, seeds)) {
    t.ok(stored > 0, `seed ${seed}: ${stored} jobs`)
    t.strictSame(violations, [], `node --import tsx test/queue/fixtures/chaos.ts ${engine} --seed ${seed}`)
  }
}

t.test('embedded: each job has exactly one outcome despite worker crashes and a full disk', (t) =>
  survives(t, 'file', 3),
)

t.test(
  'JetStream: each job has exactly one outcome despite worker crashes and server restarts',
  {
    skip: missing('nats-server') ?? false,
  },
  (t) => survives(t, 'nats', 2),
)

t.test(
  'RabbitMQ: each job has exactly one outcome despite worker crashes and server restarts',
  {
    skip: missing('rabbitmq-server') ?? false,
  },
  (t) => survives(t, 'amqp', 2),
)

const task = { id: 'a', ms: 0, throws: 0, isDeadly: false }
const order = { task, options: { key: 'a' } }
const dead = { token: 'A', input: task, error: new CallError('ERR_PEER_LOST', 'its worker was lost') }

/** Runs an audit against stubbed queue responses and the given log lines. Returns the violations that it finds. */
async function found(
  t: Test,
  answers: Partial<Work>,
  lines: readonly string[],
  check: (audit: Audit) => Promise<void>,
): Promise<string[]> {
  const folder = await mkdtemp(join(tmpdir(), 'telepathine-history-'))
  const history = new History(join(folder, 'log'), 1_000)
  t.teardown(() => {
    history.close()
    return rm(folder, { recursive: true, force: true })
  })
  appendFileSync(join(folder, 'log'), lines.map((line) => `${Date.now()} ${line}\n`).join(''))
  const work: Work = {
    enqueue: async () => 'A',
    outcome: async () => 'w1.1',
    has: async () => true,
    peek: async () => ({ value: 'w1.1' }),
    dead: async () => [],
    discard: async () => true,
    queues: async () => [],
    ...answers,
  }
  const audit = new Audit({ work, history, keepMs: 1, lostMs: 20 })
  audit.expect(task)
  audit.look()
  await check(audit)
  return history.violations
}

const done = ['stored a A w1', 'begin a w1 w1.1', 'done a w1.1']
const check = (audit: Audit): Promise<void> => audit.check()
const drain = (audit: Audit): Promise<void> => audit.drain(() => true)

t.test("the chaos test's audit reports no violations for a correct run", async (t) => {
  t.strictSame(await found(t, {}, done, check), [])
  t.strictSame(await found(t, {}, done, drain), [])
  t.strictSame(await found(t, {}, done, (audit) => audit.useAgain(order, false)), [])
  const again = (why: string): string[] => ['begin a w1 w1.1', why, 'begin a w2 w2.1']
  for (const why of ['threw a w1.1', 'left w1', 'down']) t.strictSame(await found(t, {}, again(why), drain), [], why)
})

t.test("the chaos test's audit detects each kind of delivery guarantee violation", async (t) => {
  const waiting = { name: 'chaos', waiting: 1, running: 0, delayed: 0 }
  const late = new CallError('ERR_TIMEOUT', 'no outcome')
  const faults: [string, Parameters<typeof found>[1], readonly string[], Parameters<typeof found>[3]][] = [
    ['begun again without reason by w2', {}, [...done, 'begin a w2 w2.1'], drain],
    ['begun again without reason by w2', {}, ['begin a w1 w1.1', 'begin a w2 w2.1'], drain],
    ['a: w1.1 ended but never began', {}, ['done a w1.1'], drain],
    ['its outcome is lost', { outcome: () => Promise.reject(late) }, done, check],
    ['its outcome is w9.9', { outcome: async () => 'w9.9', peek: async () => ({ value: 'w9.9' }) }, done, check],
    ['its outcome changed from w1.1 to w2.1', { peek: async () => ({ value: 'w2.1' }) }, done, check],
    ['its outcome changed from w1.1 to undefined', { peek: async () => undefined }, done, check],
    ['a dead letter whose handler did not fail', { dead: async () => [dead] }, done, check],
    ['jobs are left over', { queues: async () => [waiting] }, done, drain],
    ['its key was used again', {}, done, (audit) => audit.useAgain(order, true)],
  ]
  for (const [fault, answers, lines, act] of faults) {
    const violations = await found(t, answers, lines, act)
    t.strictSame(
      violations.map((each) => each.slice(0, fault.length)),
      [fault],
      violations.join(),
    )
  }
})

t.test('the chaos test reports an unexpected worker exit as a violation, but not a deliberate kill', async (t) => {
  const folder = await mkdtemp(join(tmpdir(), 'telepathine-history-'))
  const history = new History(join(folder, 'log'), 1_000)
  history.write('left', 'w1')
  history.exited('w1', 'SIGKILL')
  t.strictSame(history.violations, [])
  history.exited('w2', 1)
  t.strictSame(history.violations, ['w2 ended unexpectedly: 1'])
  history.close()
  await rm(folder, { recursive: true, force: true })
})
