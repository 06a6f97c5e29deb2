import { does, steps, when, type Switch } from './rewrite.js'

/**
 * Faults that the search has found and that are not mended yet. Each has a switch that takes its trigger out of all
 * plans or excuses its rule, so that the search can go on to others. Each has a plan in `test/simulation/search/kept`.
 * The mend of a fault moves its switch to `released-faults.ts`.
 */
export const openFaults: Readonly<Record<string, Switch>> = {
  /** A restarted seed does not wait for the members that dial it. It is complete and empty, and a deploy loses all. */
  'restarted-seed-is-empty': steps((step, _, plan) => {
    if (step.op !== 'start' || step.seeds === 'name') return step
    const later = plan.steps.slice(plan.steps.findIndex(({ op }) => op === 'settle'))
    if (!later.some((each) => (each.op === 'start' || each.op === 'cycle') && each.machine === step.machine))
      return step
    const diallers = plan.steps.flatMap((each) =>
      each.op === 'start' && each.seeds !== 'name' && each.seeds.includes(step.machine) ? each.machine : [],
    )
    return { ...step, seeds: [...new Set([...step.seeds, ...diallers])] }
  }),
  /** A program cannot tell a peer that has found no cluster from one that has copied it. */
  'founding-is-no-result': 'founding',
  /** A peer that its seeds reject is complete after five seconds. */
  'rejected-peer-is-complete': 'rejected',
  /** `joined()` resolves before any other peer knows the newcomer. */
  'donor-lacks-newcomer': 'donorKnows',
  /** `stop()` without a live peer drops the writes without a warning. */
  'lone-stop-is-silent': 'lastStop',
  /** A newcomer whose clock is behind hears earlier events that are not for newcomers. Seed 6067 of 1.2.0 found it. */
  'slow-clock-hears-old-event': when(
    does((command) => command.op === 'say' && !command.newcomers),
    steps((step) => (step.op === 'skew' ? [] : step)),
  ),
}
