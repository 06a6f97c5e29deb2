/**
 * Faults that the search has found and that are not mended yet. Each has a switch that takes its trigger out of all
 * plans, so that the search can go on to others, and a shrunk plan in `test/simulation/search/kept`. The mend of a
 * fault moves its switch to `releasedfaults.ts`.
 *
 * The switches apply in this order. Those that turn a stop into a kill come before those about kills.
 */
import type { Plan, Step } from './plan.js'
import { commands, does, has, limits, settle, steps, when, type Rewrite, type Switch } from './rewrite.js'
import {
  isAbsence, isBulky, isCrash, isEnd, isStart, noStopInHandlers, roomy, settleBeforeSleep,
} from './triggers.js'

const dayMs = 86_400_000
const hasShared = has('maps', 'counters', 'beliefs')

export const openFaults: Readonly<Record<string, Switch>> = {
  /** Entries of peers that are gone count against the survivor's limit. */
  'takeover-fills-survivor': when(hasShared, roomy),
  /** Each peer adds the shares in another order. */
  'counter-peers-disagree': commands((command) =>
    command.op === 'add' ? { ...command, amount: Math.ceil(command.amount) } : command),
  /** After `stop()`, maps and counters have the own writes alone. */
  'shared-shrinks-at-stop': 'afterStop',
  /** `change` does not report what went while the peer was stopped. */
  'change-missed-while-stopped': when(
    (plan) => has('maps')(plan) && plan.steps.some(({ op }) => op === 'cycle'),
    steps((step) => (step.op === 'start' ? { ...step, listens: false } : step)),
  ),
  /** The deletion of a key that has not arrived yet writes nothing. */
  'later-delete-loses': commands((command) => (command.op === 'delete' ? { ...command, ifPresent: true } : command)),
  /** The log of a peer that has left brings a key back when the deletion ends. */
  'deleted-key-returns-after-deploy': when(
    (plan) => has('maps')(plan) && plan.steps.some(isEnd),
    limits(({ forgetAfterMS }, { world }) => ({ forgetAfterMS: Math.min(forgetAfterMS, world.deletionMS / 2) })),
  ),
  /** A value with a renewed lifetime expires without a deletion, so a peer that was away brings an old one back. */
  'renewed-lifetime-revives-old-value': when((plan) => plan.steps.some(isAbsence), mapLifetimesFrom(30 * dayMs)),
  /** A value that expires on its way leaves the former one readable for seconds. */
  'old-value-lingers': when(
    (plan) => plan.world.pace === 'wan' || plan.steps.some(({ op }) => op === 'stall'),
    mapLifetimesFrom(3_000),
  ),
  /** If a deletion ends while it is on its way, the peers disagree for good. */
  'maps-disagree-after-sleep': when(has('maps'), settleBeforeSleep),
  /** Entries are lost if peers are replaced faster than they take them over. */
  'restart-loses-entries': when(hasShared, unsharedIfManyEnds, when(
    hasShared,
    noStopInHandlers,
    when(does(isBulky), withRealTakeover),
    steps((step, round) => (isEnd(step) ? [...(round.some(isChange) ? [settle] : []), step, settle] : step)),
  )),
  /** The entries of a killed writer wait for a quarter of `forgetAfterMS`, and that begins anew in each newcomer. */
  'replacements-lose-killed-writer': when(
    (plan) => hasShared(plan) && plan.steps.some(isCrash) && plan.world.pace !== 'slow',
    limits(({ forgetAfterMS }) => ({ forgetAfterMS: Math.min(forgetAfterMS, 30_000) })),
  ),
}

/** Settling takes CPU time, so a plan with many ends runs without shared data instead. */
function unsharedIfManyEnds(plan: Plan): Plan {
  const ends = plan.steps.filter(isEnd).length
  if (ends * (plan.steps.filter(isStart).length - ends) <= 60) return plan
  const features = plan.world.features.filter((name) => !/maps|counters|beliefs/.test(name))
  return { ...plan, world: { ...plan.world, features } }
}

/** No view shows a takeover, so it must be over by the time that the cluster counts as settled. */
function withRealTakeover(plan: Plan): Plan {
  const { takenOverMax: _, ...thresholds } = plan.world.thresholds
  return { ...plan, world: { ...plan.world, thresholds } }
}

function mapLifetimesFrom(ms: number): Rewrite {
  return commands((command) => {
    const isShort = command.op === 'set' && command.space === 'maps' && (command.ttlMs ?? ms) < ms
    return isShort ? { ...command, ttlMs: ms } : command
  })
}

function isChange(step: Step): boolean {
  return isStart(step) || isEnd(step)
}
