import t from 'tap'
import { thresholds } from '../../lib/common/pure/thresholds.js'
import { present, type Release } from '../../simulation/release.js'
import { generatePlan, withSignedLogs } from './generate-plan.js'
import type { Fact } from './facts.js'
import type { Plan, Step } from './plan.js'
import { run } from './run.js'
import { applyBugSwitches } from './switches.js'
import { plainWorld } from './fixtures/world.js'

const burst = { op: 'set', space: 'keys', key: 'a', shape: 'text', size: 30, count: 200, heedsDrain: true } as const
const plan: Plan = {
  world: { ...generatePlan(1).world, features: ['keys'], pace: 'lan', thresholds: { pageBits: 2 } },
  steps: [
    { op: 'start', machine: 0, seeds: [], profile: 0, listens: true, otherRelease: true },
    { op: 'start', machine: 1, seeds: [0], profile: 0, listens: true },
    { op: 'weather', changes: { loss: 0.2 } },
    { op: 'wait', ms: 100 },
    { op: 'run', machine: 0, command: burst },
  ],
}

const { unchecked } = applyBugSwitches(plan)

/** Returns run options that use the current library with a modified `set`. */
function withSet(set: (peer: InstanceType<Release['Telepathine']>, key: string, write: () => boolean) => boolean) {
  class Faulty extends present.Telepathine {
    override set(key: string, value: unknown): boolean {
      return set(this, key, () => super.set(key, value))
    }
  }
  return { unchecked, beside: { ...present, Telepathine: Faulty } }
}

t.test('a plan produces the same trace on every run, and the internal thresholds are restored', async (t) => {
  const before = { ...thresholds }
  const [first, second]: [Fact[], Fact[]] = [[], []]
  const { findings, tally } = await run(plan, { unchecked, trace: (fact) => first.push(fact) })
  await run(plan, { unchecked, trace: (fact) => second.push(fact) })
  t.strictSame(findings, [])
  t.strictSame(second, first)
  t.strictSame(thresholds, before)
  t.ok(tally.count('thresholds', 'pageBits') > 0)
  t.equal(tally.count('checks', 'keyOrder'), burst.count)
  t.equal(tally.count('steps', 'weather'), 1)
})

t.test('a plan with certificates uses signed logs, and produces the same trace on every run', async (t) => {
  const signed = withSignedLogs({ ...plan, world: { ...plan.world, thresholds: { maxSignedBatch: 16 } } })
  const [first, second]: [Fact[], Fact[]] = [[], []]
  const { findings, tally } = await run(signed, { unchecked, trace: (fact) => first.push(fact) })
  await run(signed, { unchecked, trace: (fact) => second.push(fact) })
  t.strictSame(findings, [])
  t.strictSame(second, first)
  t.ok(tally.count('thresholds', 'maxSignedBatch') > 0)
})

t.test("a replacement peer reuses a counter's writer ID", async (t) => {
  const start = { op: 'start', seeds: [0], profile: 0, listens: true, counterHandoff: true } as const
  const steps = [1, 2].flatMap((machine): Step[] => [
    { ...start, machine },
    { op: 'ready' },
    { op: 'run', machine, command: { op: 'add', amount: 1 } },
    { op: 'end', machine, how: 'stop' },
  ])
  const deploy: Plan = {
    world: plainWorld(['counters']),
    steps: [{ ...start, machine: 0 }, { op: 'settle' }, ...steps],
  }
  const { findings, tally } = await run(deploy, { unchecked })
  t.strictSame(findings, [])
  t.match(String(tally), /^writerIds: continued 1, created 1, received 3$/m)
})

t.test('the search detects a write that the library silently drops', async (t) => {
  const { findings } = await run(
    plan,
    withSet((_, key, write) => key === 'a77' || write()),
  )
  t.match(findings, [{ rule: 'ownKeys', message: /reads a77 of process 1 .* as undefined/ }])
})

t.test('the search detects a drain event that never fires', async (t) => {
  t.match(
    (
      await run(
        plan,
        withSet((_, __, write) => write() && false),
      )
    ).findings,
    [{ rule: 'hang' }],
  )
})
