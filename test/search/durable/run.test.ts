import t from 'tap'
import type { DurableHistory, Execution } from './history.js'
import { executePlan } from './operator.js'
import type { JobStep, Plan } from './plan.js'
import type { Rule } from './rules.js'
import { checkHistory } from './run.js'

const usual = { delay: 0, attempts: 2, priority: 0, isKeyed: false, after: [], takesMs: 100, throws: 0, heeds: true }
const job = (n: number, more: Partial<JobStep> = {}) =>
  ({ op: 'enqueue', machine: 0, job: n, name: 'a', ...usual, ...more }) as const
const wait = (ms: number) => ({ op: 'wait', ms }) as const
const schedule = { op: 'schedule', machine: 0, everyMs: 3_000, missed: 'all', takesMs: 100 } as const

const plan: Plan = {
  world: { seed: 1, machines: 1, keepMs: 3_600_000, latencyMs: [0, 0], names: { a: 4 }, leads: true },
  steps: [
    { ...schedule, id: 'tick', overlap: 'allow' },
    { ...schedule, id: 'tock', overlap: 'skip' },
    job(0),
    job(1, { delay: 5_000 }),
    job(2, { delay: 500 }),
    wait(10),
    job(3, { after: [0] }),
    { op: 'cancel', machine: 0, job: 1 },
    wait(1_000),
    { op: 'pause', machine: 0, name: 'a' },
    { op: 'limit', machine: 0, name: 'a', perSecond: 1 },
    wait(10),
    job(4),
    job(5),
    job(6),
    wait(1_000),
    { op: 'resume', machine: 0, name: 'a' },
    wait(5_000),
    { op: 'limit', machine: 0, name: 'a', perSecond: 0 },
    wait(10),
    job(7, { dedupe: { id: 'x', replace: false } }),
    wait(10),
    job(8, { dedupe: { id: 'x', replace: false } }),
    wait(10),
    job(9, { dedupe: { id: 'x', replace: true } }),
    wait(1_000),
    { op: 'crash', machine: 0 },
    wait(20_000),
    { op: 'start', machine: 0 },
  ],
}

const killing: Plan = {
  world: plan.world,
  steps: [job(0, { attempts: 5 }), job(1, { attempts: 5 }), job(2, { attempts: 5, killsInMs: 50 })],
}

const runOf = (history: DurableHistory, n: number) => history.handlers.find(({ subject }) => subject === n)!
const runsOf = (history: DurableHistory, id: string) =>
  history.handlers.filter(({ subject }) => `${subject}`.includes(id))
const moved = (work: Execution, by: number) => Object.assign(work, { from: work.from + by, to: work.to + by })

/** For each rule, a function that corrupts a valid history as a library bug would. */
const planted: Record<
  Exclude<Rule, 'quarantine' | 'bystander' | 'concurrency'>,
  (history: DurableHistory) => unknown
> = {
  errors: (history) => history.errors.push({ at: 0, message: 'TypeError' }),
  stored: (history) =>
    history.outcomes.splice(
      history.outcomes.findIndex((each) => each.job === 6),
      1,
    ),
  outcome: (history) => history.outcomes.push({ at: history.endedAt, job: 2, code: 'ERR_ABORTED', value: undefined }),
  cancel: (history) => history.handlers.push(moved({ ...runOf(history, 0), subject: 1 }, 6_000)),
  repeat: (history) => history.handlers.push(moved({ ...runOf(history, 2) }, 200)),
  attempts: (history) => Object.assign(runOf(history, 2), { count: 2 }),
  early: (history) => moved(runOf(history, 2), -100),
  after: (history) => moved(runOf(history, 3), -50),
  dedupe: (history) => Object.assign(history.callsOf('enqueue')[8]!.response!, { value: 'a further token' }),
  replace: (history) => Object.assign(history.callsOf('enqueue')[9]!.command.dedupe!, { replace: false }),
  successor: (history) => moved(runOf(history, 9), -50),
  pause: (history) => moved(runOf(history, 4), -500),
  limit: (history) => moved(runOf(history, 6), -1_900) && moved(runOf(history, 5), -950),
  index: (history) => history.indexChecks.push({ at: 0, faults: ['missing: lane'] }),
  times: (history) => history.handlers.splice(history.handlers.indexOf(runsOf(history, 'tick')[1]!), 1),
  missed: (history) => history.handlers.splice(history.handlers.indexOf(runsOf(history, 'tick')[4]!), 1),
  overlap: (history) => (runsOf(history, 'tock')[0]!.to += 4_000),
  lock: (history) => (history.lockHolds[1]!.to += 10_000),
  leader: (history) => history.lockHolds.splice(1),
}

t.test("the model detects quarantined jobs that overlap, and a job failed by another job's crash", async (t) => {
  const history = await executePlan(killing)
  const broken = (): Rule[] => checkHistory(plan.world, history).findings.map(({ rule }) => rule)
  t.strictSame(broken(), [])
  t.equal(history.processes.filter(({ killedByJob }) => killedByJob === 2).length, 5)
  const healthy = history.handlers.findLast(({ subject }) => subject === 1)!
  moved(healthy, -50)
  t.strictSame(broken(), ['quarantine'])
  moved(healthy, 50)
  Object.assign(
    history.outcomes.find((each) => each.job === 0)!,
    { code: 'ERR_PEER_LOST' },
  )
  t.strictSame(broken(), ['bystander'])
})

t.test('the model detects jobs that exceed a concurrency limit', async (t) => {
  for (const limits of [
    { concurrency: 1, groupConcurrency: 0 },
    { concurrency: 0, groupConcurrency: 1 },
  ]) {
    const jobs = [0, 1].map((n) => job(n, { group: 'busy' }))
    const steps = [{ op: 'share', machine: 0, name: 'a', ...limits } as const, wait(10), ...jobs]
    const history = await executePlan({ world: plan.world, steps })
    const broken = (): Rule[] => checkHistory(plan.world, history).findings.map(({ rule }) => rule)
    t.strictSame(broken(), [])
    moved(runOf(history, 1), -50)
    t.strictSame(broken(), ['concurrency'])
  }
})

t.test('catching up on missed scheduled runs is a violation unless the "missed" option allows it', async (t) => {
  const history = await executePlan({
    world: plan.world,
    steps: [
      { ...schedule, id: 'tick', overlap: 'allow' },
      wait(1_000),
      { op: 'crash', machine: 0 },
      wait(20_000),
      { op: 'start', machine: 0 },
    ],
  })
  for (const [missed, rules] of [
    ['all', []],
    ['last', ['missed']],
    ['none', ['missed']],
  ] as const) {
    Object.assign(history.callsOf('schedule')[0]!.command, { missed })
    t.strictSame(
      checkHistory(plan.world, history).findings.map(({ rule }) => rule),
      rules,
      missed,
    )
  }
})

t.test('a valid job history has no violations, and each injected bug violates exactly its own rule', async (t) => {
  const right = await executePlan(plan)
  t.strictSame(checkHistory(plan.world, right).findings, [])
  for (const [rule, plant] of Object.entries(planted)) {
    const history = Object.setPrototypeOf(structuredClone(right), Object.getPrototypeOf(right)) as DurableHistory
    plant(history)
    t.strictSame(
      checkHistory(plan.world, history).findings.map((finding) => finding.rule),
      [rule],
    )
  }
})
