import t from 'tap'
import { thresholds } from '../../lib/common/pure/thresholds.js'
import { generatePlan } from './generate-plan.js'
import { features } from './plan.js'
import { commandsIn, peakProcessCount } from './rewrite.js'
import { applyBugSwitches } from './switches.js'
import { loweredPersistenceThresholds } from './thresholds.js'

const plans = Array.from({ length: 300 }, (_, seed) => applyBugSwitches(generatePlan(seed)).plan)
const sorted = (items: Iterable<string>) => [...new Set(items)].sort()

t.test('a random seed always generates the same plan, which survives a JSON round trip', async (t) => {
  for (const seed of [1, 125, 250]) t.strictSame(JSON.parse(JSON.stringify(generatePlan(seed))), generatePlan(seed))
})

t.test('plans still cover every feature, step, command and threshold after known issues are excluded', async (t) => {
  const steps = plans.flatMap((plan) => plan.steps)
  t.strictSame(sorted(plans.flatMap(({ world }) => world.features)), sorted(features))
  t.strictSame(
    sorted(plans.flatMap(({ world }) => Object.keys(world.thresholds))),
    sorted(Object.keys(thresholds).filter((name) => !(name in loweredPersistenceThresholds))),
  )
  t.strictSame(sorted(steps.map((step) => (step.op === 'end' ? step.how : step.op))), [
    'catchUp',
    'clog',
    'cycle',
    'deafen',
    'drain',
    'heal',
    'inspect',
    'keepUp',
    'kill',
    'link',
    'lookups',
    'narrow',
    'partition',
    'ready',
    'reject',
    'run',
    'settle',
    'skew',
    'stall',
    'start',
    'stop',
    'suspend',
    'throttle',
    'vanish',
    'visit',
    'wait',
    'weather',
  ])
  t.strictSame(sorted(commandsIn(steps).map(({ op }) => op)), [
    'add',
    'call',
    'default',
    'delete',
    'say',
    'set',
    'stop',
    'throw',
    'track',
    'untrack',
  ])
})

t.test('plans range from 1 to over 60 peers, and some have over a million writes or a 60-day wait', async (t) => {
  const sizes = plans.map(
    ({ steps }) => new Set(steps.flatMap((step) => (step.op === 'start' ? step.machine : []))).size,
  )
  t.ok(sizes.includes(1) && sizes.some((size) => size > 60))
  const writes = commandsIn(plans[250]!.steps).reduce(
    (sum, command) => sum + ('count' in command ? command.count : 0),
    0,
  )
  t.ok(writes > 1_600_000, `${writes} writes`)
  t.strictSame(plans[250]!.world.thresholds, {})
  t.ok(plans[125]!.steps.some((step) => step.op === 'wait' && step.ms === 60 * 86_400_000))
})

t.test('during a 60-day wait, at most two configured seeds are unreachable, even if peers have exited', async (t) => {
  const runs = Array.from({ length: 100 }, (_, index) => {
    const up = new Map<number, readonly number[]>()
    let hasEnded = false
    for (const step of generatePlan(125 + 250 * index).steps) {
      if (step.op === 'wait' && step.ms === 60 * 86_400_000) break
      if (step.op === 'start') up.set(step.machine, step.seeds === 'name' ? [] : step.seeds)
      if (step.op === 'end' && up.delete(step.machine)) hasEnded = true
    }
    return { hasEnded, dials: [...up.values()].flat().filter((seed) => !up.has(seed)).length }
  })
  t.equal(Math.max(...runs.map(({ dials }) => dials)), 2)
  t.ok(runs.filter(({ hasEnded }) => hasEnded).length >= 10)
})

t.test('a mixed cluster gets the same plan, except that some of its processes run the other release', async (t) => {
  const mixed = Array.from({ length: 20 }, (_, seed) => generatePlan(seed, 'usual', true))
  const withoutRelease = (key: string, value: unknown): unknown => (key === 'otherRelease' ? undefined : value)
  t.strictSame(
    JSON.parse(JSON.stringify(mixed, withoutRelease)),
    mixed.map((_, seed) => generatePlan(seed, 'usual')),
  )
  const starts = mixed.flatMap(({ steps }) => steps.filter((step) => step.op === 'start'))
  const share = starts.filter(({ otherRelease }) => otherRelease).length / starts.length
  t.ok(share > 0.3 && share < 0.7, `${share} of the processes`)
})

t.test('low-bandwidth plans test both overloads and healed partitions with keys, maps and events', async (t) => {
  const kinds = plans.flatMap(({ steps }) => {
    const before = steps.slice(0, steps.findIndex(({ op }) => op === 'catchUp') + 1)
    const round = before.slice(before.findLastIndex(({ op }) => op === 'settle'))
    return commandsIn(round).map(
      (command) => `${'pace' in command ? 'overload' : 'partition'} ${'space' in command ? command.space : 'events'}`,
    )
  })
  const expected = ['overload', 'partition'].flatMap((story) => ['events', 'keys', 'maps'].map((x) => `${story} ${x}`))
  t.strictSame(sorted(kinds), expected)
})

t.test('plans have joins during an overload of either link, whose writer never runs the other release', async (t) => {
  const kinds = Array.from({ length: 300 }, (_, seed) => generatePlan(seed, 'usual', true)).flatMap(({ steps }) => {
    const before = steps.slice(0, steps.findIndex(({ op }) => op === 'keepUp') + 1)
    const round = before.slice(before.findLastIndex(({ op }) => op === 'settle'))
    const [throttle, write] = [round.find((step) => step.op === 'throttle'), round.find((step) => step.op === 'run')]
    if (throttle === undefined) return []
    const writer = steps.find((step) => step.op === 'start' && step.machine === write?.machine)
    return [
      'otherRelease' in writer! ? 'old writer' : 'current writer',
      'sendBytesPerSecond' in throttle.bandwidth ? 'uplink' : 'downlink',
      round.filter(({ op }) => op === 'start').length > 1 ? 'together' : 'alone',
      ...commandsIn(round).map(({ op }) => op),
    ]
  })
  t.strictSame(sorted(kinds), ['alone', 'current writer', 'downlink', 'say', 'set', 'together', 'uplink'])
})

t.test('plans enable counterHandoff for none, some or all of the processes', async (t) => {
  const kinds = plans.flatMap(({ world, steps }) => {
    const options = steps.flatMap((step) => (step.op === 'start' ? String(step.counterHandoff === true) : []))
    return world.features.includes('counters') && options.length > 10 ? sorted(options).join() : []
  })
  t.strictSame(sorted(kinds), ['false', 'false,true', 'true'])
})

t.test('the generated maxPeers limit is large enough for a cluster that grows from one peer to ten', async (t) => {
  const { world, steps } = generatePlan(1_798_708_032)
  t.equal(peakProcessCount(steps), 10)
  t.equal(Math.min(...world.profiles.map(({ maxPeers }) => maxPeers)), 10)
})
