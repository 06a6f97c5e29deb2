import type { Switch } from './rewrite.js'

/**
 * Faults that the search has found and that are not mended yet. Each has a switch that takes its trigger out of all
 * plans, so that the search can go on to others, and a shrunk plan in `test/simulation/search/kept`. The mend of a
 * fault moves its switch to `released-faults.ts`.
 */
export const openFaults: Readonly<Record<string, Switch>> = {
  /** A handler hangs with its slot and its source if the call ends while it waits for either. */
  'cancelled-download-leaks-slot': 'callFrees',
  /** A push that waits beyond its deadline, or until a stop, is dropped without a report. */
  'accepted-pushes-vanish': 'pushRuns',
  /** A call is lost if its worker or its caller blocks for some seconds. */
  'slow-handler-loses-its-result': 'callSurvives',
}
