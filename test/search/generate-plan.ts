/**
 * Generates a plan from a random seed. Each run first picks which features, faults and operations to include (swarm
 * testing), because a run with only a few kinds of step exercises each one more thoroughly.
 */
import { randomChance, pick, seededRandom, shuffle, type Random } from '../../lib/common/pure/random.js'
import type { Threshold } from '../../lib/common/pure/thresholds.js'
import { generateCallLimits } from './calls/generate-plan.js'
import { CounterHandoffGenerator } from './counter-handoffs.js'
import { MissedDataStepGenerator } from './gaps.js'
import { HardJoinGenerator } from './hard-joins.js'
import { SustainedFaultGenerator } from './sustained-faults.js'
import { LowBandwidthGenerator } from './low-bandwidth.js'
import { defaultLimits, features, type Limits, type Plan, type Step, type World } from './plan.js'
import { peakProcessCount } from './rewrite.js'
import { StepGenerator, type RunSize } from './step-generator.js'
import { loweredThresholds } from './thresholds.js'

/** Each range of this many consecutive random seeds includes one `huge` run and one `long` run. */
const specialRunSeedInterval = 250
/** The probability that a normal-sized run ends with the long-lasting faults in `sustained-faults.ts`. */
const sustainedFaultChance = 0.4
/** The probability that a normal-sized run ends on low-bandwidth links, if it has data and a suitable cluster size. */
const lowBandwidthChance = 0.3
/**
 * The probability that a normal-sized run ends with the steps from `gaps.ts`, which test for silently missed keys and
 * events. It only applies to runs that use keys or events.
 */
const missedDataStepsChance = 0.5

export function runSizeForSeed(seed: number): RunSize {
  return seed % specialRunSeedInterval === 0
    ? 'huge'
    : seed % specialRunSeedInterval === specialRunSeedInterval / 2
      ? 'long'
      : 'usual'
}

/** @param isMixed whether some of the processes run another release */
export function generatePlan(seed: number, size = runSizeForSeed(seed), isMixed = false): Plan {
  const random = seededRandom(seed)
  const world = generateWorld(seed, size, random.fork('world'))
  const peers = pickPeerCount(size, random.fork('peers'))
  const script = new StepGenerator({ world, size, peers, isMixed }, random.fork('steps'))
  const steps = withJoinTimeouts(script.generate(), seededRandom(seed).fork('join timeouts'))
  const lasting = seededRandom(seed).fork('lasting')
  if (size === 'usual' && randomChance(lasting, sustainedFaultChance))
    steps.push(...new SustainedFaultGenerator({ world, steps }, lasting).generate())
  const narrow = seededRandom(seed).fork('narrow links')
  const last =
    size === 'usual' && randomChance(narrow, lowBandwidthChance)
      ? new LowBandwidthGenerator({ world, steps }, narrow).generate()
      : []
  steps.push(...last)
  const gaps = seededRandom(seed).fork('gaps')
  const gapRounds =
    size === 'usual' && randomChance(gaps, missedDataStepsChance)
      ? new MissedDataStepGenerator({ world, steps }, isMixed, gaps).generate()
      : []
  steps.push(...gapRounds)
  // Two kinds of step must finish within a time limit: catching up on low-bandwidth links, and joining while keys are
  // being overwritten (see `gaps.ts`). In the latter, a peer waits at most 10 s for a source that runs 2.0.0.
  const hasTimeLimit = last.length > 0 || (gapRounds.length > 0 && world.features.includes('keys'))
  const maxPeers = Math.max(2 * peers + 4, peakProcessCount(steps))
  const profiles = world.profiles.map(limitPeers(maxPeers, random))
  const plan = { world: { ...(hasTimeLimit ? withDefaultUpdateMarks(world) : world), profiles }, steps }
  const whole = withCounterHandoff(plan, size, isMixed, seededRandom(seed).fork('counter handoff'))
  return size === 'usual' ? withHardJoins(whole, isMixed, seededRandom(seed).fork('hard joins')) : whole
}

/** Makes a random fraction of the processes continue with an incomplete peer, if their join takes too long. */
function withJoinTimeouts(steps: readonly Step[], random: Random): Step[] {
  const share = pick(random, [0, 0.5, 1, 1]) as number
  const joinTimeoutMs = pick(random, [1_000, 5_000, 5_000]) as number
  return steps.map((step) => (step.op === 'start' && randomChance(random, share) ? { ...step, joinTimeoutMs } : step))
}

function withHardJoins(plan: Plan, isMixed: boolean, random: Random): Plan {
  const rounds = new HardJoinGenerator(plan, isMixed, random).generate()
  const hasTimeLimit = rounds.some(({ op }) => op === 'keepUp')
  return { world: hasTimeLimit ? withDefaultUpdateMarks(plan.world) : plan.world, steps: [...plan.steps, ...rounds] }
}

/**
 * Enables `counterHandoff` for a random fraction of the processes, from none to all of them. Unless the fraction is 0,
 * this also adds steps that exercise the option, if the plan uses counters and is small enough.
 */
function withCounterHandoff(plan: Plan, size: RunSize, isMixed: boolean, random: Random): Plan {
  const share = pick(random, [0, 0.6, 1, 1]) as number
  if (share === 0) return plan
  const rounds = new CounterHandoffGenerator(
    plan,
    { isMixed, hasNetworkFaults: size !== 'real' },
    random.fork('rounds'),
  )
  const steps = [...plan.steps, ...(size === 'usual' || size === 'real' ? rounds.generate() : [])]
  const withOption = (step: Step): Step =>
    step.op === 'start' && randomChance(random, share) ? { ...step, counterHandoff: true } : step
  return { ...plan, steps: steps.map(withOption) }
}

/**
 * Returns the plan with certificates enabled, which disables UDP. It removes `visit` steps, which add many short-lived
 * peers, because each of those peers would have to verify all the others.
 */
export function withSignedLogs(plan: Plan): Plan {
  const steps = plan.steps.filter(({ op }) => op !== 'visit')
  return { world: { ...plan.world, signed: true, udp: false }, steps }
}

/**
 * Restores the default `maxUpdateMarks` threshold. If it is too low, a writer can't tell how far behind its readers
 * are, and queues too much data to meet any time limit.
 */
function withDefaultUpdateMarks(world: World): World {
  const { maxUpdateMarks: _, ...thresholds } = world.thresholds
  return { ...world, thresholds }
}

function generateWorld(seed: number, size: RunSize, random: Random): World {
  const oneOf = <T>(...items: T[]): T => pick(random, items) as T
  const usualPace = oneOf('lan', 'lan', 'lan', 'local', 'wan' as const)
  const pace = size === 'long' ? 'slow' : size === 'real' ? 'local' : usualPace
  const chosen = shuffle(random, [...features]).slice(0, oneOf(1, 1, 1, 1, 2, 2, 3, features.length))
  const limits = (): Limits => ({
    ...defaultLimits,
    maxKeyBytes: oneOf(1_024, 1_024, 64),
    maxValueBytes: oneOf(8 << 20, 8 << 20, 100_000, 2_000),
    // Keep the limit high if the run uses `believe`, because a peer that reaches it would report an error and never
    // converge.
    maxStateBytes: chosen.includes('beliefs') ? 64 << 20 : oneOf(64 << 20, 1 << 20, 1 << 16),
    maxEventBytes: oneOf(64 << 20, 64 << 20, 1 << 20, 1 << 16),
    ...(!chosen.includes('beliefs') && randomChance(random, 0.15) && { maxSharedBytes: oneOf(1 << 20, 1 << 18) }),
    forgetAfterMS: pace === 'slow' ? oneOf(900_000, 86_400_000) : oneOf(900_000, 120_000, 30_000, 10_000),
  })
  const thresholds: Partial<Record<Threshold, number>> = {}
  const share = size === 'huge' ? 0 : oneOf(0, 0.3, 0.7, 1)
  for (const [name, values] of Object.entries(loweredThresholds)) {
    if (randomChance(random, share)) thresholds[name as Threshold] = oneOf(...values)
    // This unused draw keeps the plans that tests and planted bugs select by their random seed. Remove it when a
    // threshold is added or removed, which changes the plans anyway.
    if (name === 'maxFingerprints' && randomChance(random, share)) random.below(3)
  }
  return {
    seed,
    features: size === 'huge' ? ['keys', 'events', 'maps'] : features.filter((name) => chosen.includes(name)),
    pace,
    udp: randomChance(random, 0.8),
    latencyMs: pace === 'wan' ? [20, 60] : oneOf([0.5, 1.5], [0.05, 0.1], [1, 8]),
    profiles: size === 'huge' ? [defaultLimits] : Array.from({ length: oneOf(1, 1, 2, 3) }, limits),
    deletionMS: pace === 'slow' ? 86_400_000 : oneOf(86_400_000, 86_400_000, 600_000, 60_000),
    calls: generateCallLimits(random),
    thresholds,
  }
}

function pickPeerCount(size: RunSize, random: Random): number {
  if (size !== 'usual') return 2 + random.below(size === 'real' ? 3 : 2)
  // Small clusters find the most bugs per unit of CPU time.
  const chance = random.unit()
  return chance < 0.85 ? 1 + random.below(5) : chance < 0.98 ? 6 + random.below(9) : 15 + random.below(56)
}

/**
 * Occasionally lowers the `maxPeers` option to a value close to the number of live peers, so that joining peers have to
 * evict dead ones.
 */
function limitPeers(maxPeers: number, random: Random): (limits: Limits) => Limits {
  return (limits) => (randomChance(random, 0.1) ? { ...limits, maxPeers } : limits)
}
