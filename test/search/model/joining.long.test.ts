/** Tests the allowances for processes that run 2.0.0, whose `joined()` can resolve while the peer is incomplete. */
import { join as joinPath } from 'node:path'
import t from 'tap'
import { loadRelease } from '../../../simulation/release.js'
import { releasedPackage } from '../../fixtures/release.js'
import type { Fact } from '../facts.js'
import { SearchModel } from './model.js'
import type { Step } from '../plan.js'
import { readPlan } from '../plan-file.js'
import { run } from '../run.js'
import { plainWorld } from '../fixtures/world.js'

const world = plainWorld([])
const beside = await loadRelease(await releasedPackage())
const gaveUp = [{ rule: 'founding', message: /^process 3 .* has given up without a fault/ }]

const start = (machine: number, seeds: number[]): Step => ({
  op: 'start',
  machine,
  seeds,
  profile: 0,
  listens: false,
  otherRelease: true,
})
const wait = (ms: number): Step => ({ op: 'wait', ms })

/** Returns the violations that the model would report if the recorded `joined()` result had the given `changes`. */
function findingsIf(changes: object, joined: Fact | undefined, facts: readonly Fact[]) {
  const model = new SearchModel(world, true)
  for (const fact of facts.slice(0, facts.indexOf(joined!))) model.onFact(fact)
  model.onFact({ ...joined, ...changes } as Fact)
  return model.findings
}

/**
 * Runs a plan in which process 1 rejects process 2 and then stops. After `ms`, process 3 starts, by default with
 * process 2 as its seed.
 */
async function joinAfterRejection(ms: number, seeds = [1], ...later: Step[]) {
  const steps: Step[] = [
    { op: 'reject', machines: [0] },
    start(0, []),
    start(1, [0, 1]),
    wait(100),
    { op: 'end', machine: 0, how: 'stop' },
    { op: 'heal' },
    wait(ms),
    start(2, seeds),
    ...later,
  ]
  const facts: Fact[] = []
  const { findings } = await run({ world, steps }, { beside, trace: (fact) => facts.push(fact) })
  return { facts, findings, joined: facts.find(({ is, by }) => is === 'joined' && by === 3) }
}

t.test('a peer may give up joining if its seed was recently rejected by another peer', async (t) => {
  const { findings, joined } = await joinAfterRejection(20_000)
  t.match(joined, { isComplete: false })
  t.strictSame(findings, [])
})

t.test('a peer must not give up joining if its seed was rejected more than 30 s earlier', async (t) => {
  const { facts, findings, joined } = await joinAfterRejection(31_000)
  t.match(joined, { isComplete: true })
  t.strictSame(findings, [])
  t.match(findingsIf({ isComplete: false }, joined, facts), gaveUp)
})

t.test('a peer must not give up joining if its seed was rejected 28 s before the join started', async (t) => {
  const { facts, findings, joined } = await joinAfterRejection(28_000, [1], wait(3_000))
  t.strictSame(findings, [])
  t.match(findingsIf({ isComplete: false, at: joined!.at + 5_000 }, joined, facts), gaveUp)
})

t.test('a join that starts 21 to 25 s after its seed was rejected causes no violation', async (t) => {
  for (let ms = 21_000; ms <= 25_000; ms += 250)
    t.strictSame((await joinAfterRejection(ms, [1], wait(10_000))).findings, [], `${ms} ms`)
})

t.test('a peer may give up joining if its seed depends on another seed that was recently rejected', async (t) => {
  const { facts, findings } = await joinAfterRejection(15_000, [1], start(3, [2]), wait(10_000))
  t.match(
    facts.find(({ is, by }) => is === 'joined' && by === 4),
    { isComplete: false },
  )
  t.strictSame(findings, [])
})

t.test('a peer must not give up joining because an unrelated peer was rejected', async (t) => {
  const { facts, joined } = await joinAfterRejection(20_000, [], wait(3_000))
  t.match(findingsIf({ isComplete: false }, joined, facts), gaveUp)
})

t.test('a peer whose seeds are down may give up joining after 5 s, unless it is a seed itself', async (t) => {
  const join = async (...steps: Step[]) => {
    const facts: Fact[] = []
    const { findings } = await run(
      { world, steps: [...steps, wait(10_000)] },
      { beside, trace: (fact) => facts.push(fact) },
    )
    t.strictSame(findings, [])
    return { facts, joined: facts.findLast(({ is }) => is === 'joined') }
  }
  const client = await join(start(1, [0]))
  t.match(client.joined, { isComplete: false })
  t.match(findingsIf({ at: client.joined!.at - 1_000 }, client.joined, client.facts), [{ rule: 'patience' }])
  t.match((await join(start(1, [0]), start(2, [1]))).joined, { by: 2, isComplete: false }, 'its seed is waiting')
  const seed = await join(start(1, [0, 1]))
  t.match(findingsIf({ isComplete: false }, seed.joined, seed.facts), [{ rule: 'founding' }])
})

t.test('an overloaded join on 2.0.0 lacks a hot key, which is excused only for that release', async (t) => {
  const plan = await readPlan(joinPath(import.meta.dirname, '../kept/overloaded-join-lacks-hot-key.json'))
  const steps = plan.steps.map((step) => (step.op === 'start' ? { ...step, otherRelease: true } : step))
  const strict = new SearchModel(plan.world, true)
  const trace = (fact: Fact): void => strict.onFact(fact.is === 'launched' ? { ...fact, isOtherRelease: false } : fact)
  t.strictSame((await run({ ...plan, steps }, { beside, trace })).findings, [])
  t.match(strict.findings, [{ rule: 'joinedHotKeys', message: /^process 2 .* lacks/ }])
})
