import { defaultLimits } from './plan.js'
import { commands, does, limits, mostRunning, when, type Switch } from './rewrite.js'

/**
 * Faults that the search has found and that are not mended yet. Each has a switch that takes its trigger out of all
 * plans or excuses its rule, so that the search can go on to others. Each has a plan in `test/simulation/search/kept`.
 * The mend of a fault moves its switch to `released-faults.ts`.
 */
export const openFaults: Readonly<Record<string, Switch>> = {
  /**
   * Without UDP, heartbeats wait behind the broadcasts of an overload. With it some are dropped, which the preset
   * `local` does not always outlast. Only an overload has a pace without a stride.
   */
  'overload-delays-heartbeats': commands((command, { world }) =>
    (!world.udp || world.pace === 'local') && 'pace' in command && command.pace.stride === undefined
      ? undefined
      : command,
  ),
  /** A peer that meets an older sender only after its join can't tell which of the lost events predate its start. */
  'older-sender-is-not-counted': 'olderSender',
  /** A peer that discovers a log through a joining peer treats events beyond that partial copy as new. */
  'concurrent-join-hears-old-events': 'concurrentJoin',
  /** A join waits for departed peers that are too old for its own `forgetAfterMS`, beyond `forgottenMax` of them. */
  'departed-peers-stall-a-join': (plan) => {
    const { forgottenMax: _, ...thresholds } = plan.world.thresholds
    const isMixed = new Set(plan.world.profiles.map(({ forgetAfterMS }) => forgetAfterMS)).size > 1
    return isMixed ? { ...plan, world: { ...plan.world, thresholds } } : plan
  },
  /**
   * In legacy mode, a push on a slow link can chase a growing log while the other logs wait. A lowered
   * `introductionBytes` delays the members' capabilities, which puts a joining peer in that mode.
   */
  'legacy-push-starves-a-join': when(
    (plan) => plan.steps.some(({ op }) => op === 'throttle') && does((command) => 'pace' in command)(plan),
    (plan) => {
      const { introductionBytes: _, ...thresholds } = plan.world.thresholds
      return { ...plan, world: { ...plan.world, thresholds } }
    },
  ),
  /** With signed logs, a forgotten peer returns only on direct contact, which is rare unless it is a neighbour. */
  'signed-peers-return-slowly': when(
    ({ world, steps }) => world.signed === true && mostRunning(steps) > 5,
    limits(({ forgetAfterMS }) => ({ forgetAfterMS: Math.max(forgetAfterMS, defaultLimits.forgetAfterMS) })),
  ),
}
