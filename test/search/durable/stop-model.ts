import type { DurableHistory } from './history.js'
import type { Check } from './rules.js'

/** A shutdown polls its deadlines, so it can abort a job this long after the grace period ends. */
const graceToleranceMs = 11

export function checkShutdowns(history: DurableHistory, check: Check): void {
  for (const { by, subject, from, to, wasWithdrawn } of history.handlers) {
    const { machine, leavesAt, drainEndsAt = Infinity, graceEndsAt = Infinity } = by
    // A stalled process runs its timers late.
    if (to < leavesAt || by.wasKilled || history.hadFault(['stall'], leavesAt, to, machine)) continue
    check('refuses', from <= drainEndsAt + 1, from, () => `${machine} begins ${subject} while it stops`)
    check(
      'grace',
      to <= graceEndsAt + graceToleranceMs,
      to,
      () => `${subject} runs ${to - graceEndsAt} ms past the grace`,
    )
    if (wasWithdrawn === true) check('grace', to + 1 >= graceEndsAt, to, () => `${subject} is aborted within the grace`)
  }
}
