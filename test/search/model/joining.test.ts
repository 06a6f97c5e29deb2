import t from 'tap'
import type { Fact } from '../facts.js'
import { SearchModel } from './model.js'
import type { Step, World } from '../plan.js'
import { run } from '../run.js'
import { plainWorld } from '../fixtures/world.js'

const world = plainWorld([])

const start = (machine: number, seeds: number[] | 'name', joinTimeoutMs?: number): Step => ({
  op: 'start',
  machine,
  seeds,
  profile: 0,
  listens: false,
  ...(joinTimeoutMs !== undefined && { joinTimeoutMs }),
})
const wait = (ms: number): Step => ({ op: 'wait', ms })

/** Returns the violations that the model would report if `fact` had the given `changes`, and ended the run. */
function findingsIf(changes: object, fact: Fact | undefined, facts: readonly Fact[], ofWorld = world) {
  const model = new SearchModel(ofWorld, true)
  for (const earlier of facts.slice(0, facts.indexOf(fact!))) model.onFact(earlier)
  model.onFact({ ...fact, ...changes } as Fact)
  return model.findings
}

/** Runs a plan in which process 2 starts during `fault`, which ends after `ms`. */
async function joinDuring(fault: Step, ms: number, joiner = start(1, 'name')) {
  const steps: Step[] = [start(0, []), { op: 'settle' }, fault, joiner, wait(ms), { op: 'heal' }]
  const facts: Fact[] = []
  const { findings } = await run({ world, steps }, { trace: (fact) => facts.push(fact) })
  const [unjoined, joined] = ['unjoined', 'joined'].map((kind) => facts.find(({ is, by }) => is === kind && by === 2))
  const withoutRejections = facts.filter(({ is }) => is !== 'unjoined')
  return { facts, findings, unjoined: unjoined!, joined: joined!, withoutRejections }
}

t.test('joined() must reject with ERR_DENIED while the seeds reject the peer, and resolve afterward', async (t) => {
  const { facts, findings, unjoined, joined, withoutRejections } = await joinDuring(
    { op: 'reject', machines: [1] },
    20_000,
  )
  t.strictSame(findings, [])
  t.match(unjoined, { code: 'ERR_DENIED' })
  t.match(joined, { isComplete: true })
  t.match(findingsIf({}, joined, withoutRejections), [{ rule: 'joinDenied' }], 'no rejection')
  t.match(findingsIf({ code: 'ERR_TIMEOUT' }, unjoined, facts), [{ rule: 'joinTimeout' }], 'wrong code')
  t.match(findingsIf({ isComplete: true }, unjoined, facts), [{ rule: 'rejected' }], 'complete')
})

t.test('joined() must reject with ERR_TIMEOUT after 90 s without data, and resolve afterward', async (t) => {
  const { facts, findings, unjoined, joined, withoutRejections } = await joinDuring(
    { op: 'lookups', isOutage: true },
    100_000,
  )
  t.strictSame(findings, [])
  t.match(unjoined, { code: 'ERR_TIMEOUT' })
  t.match(joined, { isComplete: true, isFounder: false })
  t.match(findingsIf({}, joined, withoutRejections), [{ rule: 'joinTimeout' }], 'no rejection')
  t.match(findingsIf({ at: unjoined.at - 5_000 }, unjoined, facts), [{ rule: 'joinTimeout' }], 'early rejection')
  t.match(findingsIf({ code: 'ERR_DENIED' }, unjoined, facts), [{ rule: 'joinDenied' }], 'wrong code')
  t.match(findingsIf({ at: joined.at + 20_000 }, joined, facts), [{ rule: 'joinTime' }], 'late recovery')
})

t.test('joined() must reject at its timeout', async (t) => {
  const { facts, findings, unjoined } = await joinDuring(
    { op: 'partition', machines: [1] },
    20_000,
    start(1, [0], 5_000),
  )
  t.strictSame(findings, [])
  for (const ms of [-100, 100])
    t.match(findingsIf({ at: unjoined.at + ms }, unjoined, facts), [{ rule: 'joinTimeout' }])
})

t.test('a peer must not found a cluster during a DNS outage', async (t) => {
  const { facts, unjoined } = await joinDuring({ op: 'lookups', isOutage: true }, 100_000)
  const { view } = facts.find((fact) => fact.is === 'joined')!
  const founded = { is: 'joined', view, isComplete: true, isFounder: true }
  t.match(findingsIf(founded, unjoined, facts), [{ rule: 'discovery' }])
})

t.test('a peer whose seeds are down must found a cluster after about a minute', async (t) => {
  const facts: Fact[] = []
  const { findings } = await run({ world, steps: [start(1, [0])] }, { trace: (fact) => facts.push(fact) })
  const joined = facts.find(({ is }) => is === 'joined')
  t.strictSame(findings, [])
  t.match(joined, { isComplete: true, isFounder: true })
  t.match(findingsIf({ at: 85_000 }, joined, facts), [{ rule: 'joinTime' }])
})

t.test('with small send buffers, the join deadline grows with the size of the current data', async (t) => {
  const narrow: World = { ...plainWorld(['keys']), latencyMs: [20, 60], thresholds: { highWaterMarkBytes: 2_048 } }
  const set = (size: number): Step => ({
    op: 'run',
    machine: 0,
    command: { op: 'set', space: 'keys', key: 'a', shape: 'bytes', size, count: 1, heedsDrain: false },
  })
  /** Returns the rules that would be violated if a join after these writes took `ms`. */
  const broken = async (ms: number, ...writes: Step[]): Promise<string[]> => {
    const facts: Fact[] = []
    const steps: Step[] = [start(0, []), ...writes, { op: 'settle' }, start(1, [0])]
    await run({ world: narrow, steps }, { trace: (fact) => facts.push(fact) })
    const [started, joined] = ['started', 'joined'].map((kind) => facts.find(({ is, by }) => is === kind && by === 2))
    return findingsIf({ at: started!.at + ms }, joined, facts, narrow).map(({ rule }) => rule)
  }
  t.strictSame(await broken(15_000, set(1 << 20)), [])
  t.strictSame(await broken(20_000, set(1 << 20)), ['joinTime'])
  t.strictSame(await broken(15_000, set(1 << 20), set(10)), ['joinTime'], 'the value was overwritten')
})
