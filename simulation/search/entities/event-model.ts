import type { Allowances } from './allowances.js'
import { leftBy } from './call-model.js'
import type { EntityCall, EntityHistory, Listener } from './history.js'
import type { Check } from './rules.js'

/** Checks what each listener heard. `call-model.ts` checks that the change of each event was stored before it. */
export function checkEvents(allowances: Allowances, check: Check): void {
  const { history } = allowances
  history.listeners.forEach((listener, index) => {
    const name = `listener ${index} of k${listener.key}`
    if (listener.to === Infinity)
      check('healed', listener.readyAt < history.healedAt, history.healedAt, () => `${name} is not ready`)
    checkOrder(allowances, listener, name, check)
    checkGaps(allowances, listener, name, check)
  })
}

function checkOrder({ history, safeFrom }: Allowances, { key, heard }: Listener, name: string, check: Check): void {
  const known = new Set<number>()
  /** The last event, and whether a gap was reported since. */
  let [last, isJoined]: [EntityCall | undefined, boolean] = [undefined, false]
  for (const { at, id } of heard) {
    if (id === 'missed') {
      isJoined = false
      continue
    }
    const call = history.calls[id - 1]
    const [saw, before] = [call?.runs[0]?.saw, last]
    const text = (): string => `${name} hears ${id}, which followed ${saw}, after ${before?.id}`
    const hasFailed = call?.step.method === 'throw' || call?.error?.code === 'ERR_HANDLER'
    check('events', saw !== undefined && call?.step.key === key && !hasFailed && !known.has(id), at, text)
    if (before !== undefined && call !== undefined && before.from >= safeFrom) {
      check('events', !follows(history, before, call), at, text)
      if (isJoined) check('gap', saw === leftBy(before), at, text)
    }
    known.add(id)
    last = call
    isJoined = true
  }
}

/** Whether the change of one call is known to be later than that of another. */
function follows({ calls }: EntityHistory, later: EntityCall, earlier: EntityCall): boolean {
  if (earlier.answer !== undefined && earlier.to < later.from && leftBy(earlier) !== earlier.runs[0]?.saw) return true
  for (let id = later.runs[0]?.saw ?? 0; id > 0; id = calls[id - 1]?.runs[0]?.saw ?? 0)
    if (id === earlier.id) return true
  return false
}

/** A listener hears each confirmed change, or of a gap before any later change. */
function checkGaps({ history, safeFrom }: Allowances, listener: Listener, name: string, check: Check): void {
  const { key, readyAt, heard } = listener
  const known = new Set(heard.map(({ id }) => id))
  for (const call of history.calls) {
    const { id, step, answer, from, to } = call
    if (step.key !== key || answer === undefined || from < Math.max(readyAt, safeFrom) || leftBy(call) === answer.last)
      continue
    const later = heard.find((each) => each.id !== 'missed' && (history.calls[each.id - 1]?.from ?? 0) > to)
    if (later === undefined && listener.to < Infinity) continue
    const dueAt = later?.at ?? Infinity
    const isReported = known.has(id) || heard.some((each) => each.id === 'missed' && each.at > from && each.at < dueAt)
    check('gap', isReported, to, () => `${name} hears neither ${id} nor of a gap`)
  }
}
