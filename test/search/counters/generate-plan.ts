/** Generates increments and deletions that race with each other and with faults. */
import { pick, randomChance, seededRandom, type Random } from '../../../lib/common/pure/random.js'
import { loweredThresholds } from '../thresholds.js'
import { dayMs, hourMs, type Plan, type Step, type World } from './plan.js'

const faults = ['deploy', 'crash', 'absence', 'partition', 'skew', 'stall', 'sleep', 'forget'] as const

type Fault = (typeof faults)[number]

export function generatePlan(seed: number): Plan {
  const random = seededRandom(seed)
  const oneOf = <const T>(...items: T[]): T => pick(random, items) as T
  const [diskShare, handoffShare, counters] = [oneOf(0, 0.5, 1), oneOf(0.5, 1, 1), oneOf(1, 3, 8)]
  const world: World = {
    seed,
    peers: Array.from({ length: oneOf(2, 3, 3, 5) }, () => ({
      persists: randomChance(random, diskShare),
      counterHandoff: randomChance(random, handoffShare),
    })),
    signed: randomChance(random, 0.15),
    loss: oneOf(0, 0, 0.02, 0.1),
    latencyMs: [0.5, oneOf(2, 30)],
    thresholds: Object.fromEntries(
      (['maxSummedShares', 'maxSmallTableKeys', 'recordRetentionMs'] as const)
        .filter(() => randomChance(random, 0.4))
        .map((name) => [name, oneOf(...loweredThresholds[name])]),
    ),
  }
  const peers = [...world.peers.keys()]
  const chosen = faults.filter(() => randomChance(random, 0.5))
  const [faultShare, deleteShare] = [oneOf(0.05, 0.15), oneOf(0.1, 0.3, 0.5)]
  const steps: Step[] = [...peers.map((peer) => start(random, peer)), { op: 'settle' }]
  for (let left = oneOf(30, 100, 250); left > 0; left--) {
    const counter = random.below(counters)
    for (let writes = oneOf(1, 1, 2, 4); writes > 0; writes--)
      steps.push({ op: randomChance(random, deleteShare) ? 'delete' : 'add', peer: oneOf(...peers), counter })
    if (chosen.length > 0 && randomChance(random, faultShare)) steps.push(...inject(random, oneOf(...chosen), peers))
    if (randomChance(random, 0.04)) steps.push(oneOf<Step>({ op: 'heal' }, { op: 'heal' }, { op: 'settle' }))
    steps.push({ op: 'wait', ms: oneOf(0, 1, 3, 10, 100, 600) })
  }
  return { world, steps }
}

function start(random: Random, peer: number): Step {
  return { op: 'start', peer, otherRelease: randomChance(random, 0.4) }
}

function inject(random: Random, fault: Fault, peers: readonly number[]): Step[] {
  const oneOf = <const T>(...items: T[]): T => pick(random, items) as T
  const [peer, some] = [oneOf(...peers), peers.filter(() => randomChance(random, 0.4))]
  const pause = { op: 'wait', ms: oneOf(1, 30, 300, 1_500) } as const
  switch (fault) {
    case 'deploy':
      return [{ op: 'stop', peer }, { op: 'wait', ms: oneOf(300, 1_500, 6_000) }, start(random, peer), pause]
    case 'crash':
      return [{ op: 'flush', peer }, pause, { op: oneOf('kill', 'powerOff'), peer }, start(random, peer)]
    case 'absence':
      return [{ op: oneOf('stop', 'kill'), peer }, start(random, oneOf(...peers))]
    case 'partition':
      return [
        { op: 'partition', peers: some },
        ...oneOf<Step[]>([], [{ op: 'bulk', peer }]),
        ...oneOf<Step[]>([], [{ op: 'wait', ms: 8_000 }]),
      ]
    case 'skew':
      return [{ op: 'skew', peer, ms: oneOf(-1, 1) * oneOf(50, 300_000, 3 * hourMs) }]
    case 'stall':
      return [{ op: 'stall', peer, ms: oneOf(50, 1_000, 8_000) }]
    case 'sleep':
      return [{ op: 'sleep', ms: oneOf(hourMs, 13 * hourMs, 3 * dayMs, 20 * dayMs) }]
    default:
      return [{ op: 'forget', peers: some, ms: oneOf(31, 60) * dayMs }]
  }
}
