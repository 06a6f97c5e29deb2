import type { GuaranteeExceptions } from './allowances.js'
import { type EntityCall, type EntityHistory, valueAfter, type Listener } from './history.js'
import type { Check } from './rules.js'

/** Checks the events that each listener received. `call-model.ts` checks that an event's change was stored first. */
export function checkEvents(allowances: GuaranteeExceptions, check: Check): void {
  const { history } = allowances
  history.listeners.forEach((listener, index) => {
    const name = `listener ${index} of k${listener.key}`
    if (listener.to === Infinity)
      check('healed', listener.readyAt < history.healedAt, history.healedAt, () => `${name} is not ready`)
    checkOrder(allowances, listener, name, check)
    checkGaps(allowances, listener, name, check)
  })
}

function checkOrder(allowances: GuaranteeExceptions, { key, heard }: Listener, name: string, check: Check): void {
  const { history, guaranteesApplyFrom } = allowances
  const known = new Set<number>()
  let last: EntityCall | undefined
  /**
   * The state that the next event's call must have read. It is undefined after the listener has been notified of missed
   * events.
   */
  let expected: number | undefined
  for (const { at, id } of heard) {
    if (id === 'missed') {
      expected = undefined
      continue
    }
    const call = history.calls[id - 1]
    const [saw, before] = [call?.runs[0]?.saw, last]
    const describe = (): string => `${name} hears ${id}, which followed ${saw}, after ${before?.id}`
    const hasFailed = call?.step.method === 'throw' || call?.error?.code === 'ERR_HANDLER'
    check('events', saw !== undefined && call?.step.key === key && !hasFailed && !known.has(id), at, describe)
    let isExcused = false
    if (before !== undefined && call !== undefined && before.from >= guaranteesApplyFrom) {
      check('events', !isKnownToFollow(history, before, call), at, describe)
      if (expected !== undefined) {
        isExcused = saw !== expected && allowances.isEventFromStaleOwner(call)
        check('gap', saw === expected || isExcused, at, describe)
      }
    }
    known.add(id)
    last = call
    // Tolerate an event from a stale owner, but leave `expected` unchanged, because the listener must still be notified
    // of the missed events.
    if (!isExcused) expected = call && valueAfter(call)
  }
}

/** Whether the change made by `later` is known to have happened after the change made by `earlier`. */
function isKnownToFollow({ calls }: EntityHistory, later: EntityCall, earlier: EntityCall): boolean {
  if (earlier.response !== undefined && earlier.to < later.from && valueAfter(earlier) !== earlier.runs[0]?.saw)
    return true
  for (let id = later.runs[0]?.saw ?? 0; id > 0; id = calls[id - 1]?.runs[0]?.saw ?? 0)
    if (id === earlier.id) return true
  return false
}

/**
 * Checks that a listener either receives the event for each successful write, or is told that it missed events before
 * it receives any later one.
 */
function checkGaps(allowances: GuaranteeExceptions, listener: Listener, name: string, check: Check): void {
  const { history, guaranteesApplyFrom } = allowances
  const { key, readyAt, heard } = listener
  const known = new Set(heard.map(({ id }) => id))
  for (const call of history.calls) {
    const { id, step, response, from, to } = call
    if (
      step.key !== key ||
      response === undefined ||
      from < Math.max(readyAt, guaranteesApplyFrom) ||
      valueAfter(call) === response.last
    )
      continue
    const reportedAt = known.has(id)
      ? 0
      : (heard.find((each) => each.id === 'missed' && each.at > from)?.at ?? Infinity)
    const later = heard.find((each) => {
      const laterCall = each.id === 'missed' ? undefined : history.calls[each.id - 1]
      if (laterCall === undefined || laterCall.from <= to) return false
      return reportedAt < each.at || !allowances.isEventFromStaleOwner(laterCall)
    })
    if (later === undefined && listener.to < Infinity) continue
    check('gap', reportedAt < (later?.at ?? Infinity), to, () => `${name} hears neither ${id} nor of a gap`)
  }
}
