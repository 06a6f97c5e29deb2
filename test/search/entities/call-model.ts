import { recoveryTimeMs } from './plan.js'
import type { GuaranteeExceptions } from './allowances.js'
import { type EntityCall, valueAfter, type MethodRun } from './history.js'
import { findLinearizationFailure, type Operation } from './linearizable.js'
import type { Check } from './rules.js'

const expectedCodes = /^ERR_(TIMEOUT|ABORTED|BUSY|STOPPED|PEER_LOST|QUEUE|HANDLER|NO_WORKER)$/

/** Checks the outcome of every call, and that each key's calls are linearizable. */
export function checkCalls(allowances: GuaranteeExceptions, check: Check): void {
  const { world, history, guaranteesApplyFrom } = allowances
  for (const call of history.calls) checkOutcome(allowances, call, check)
  for (let key = 0; key < world.keys; key++) {
    const calls = history.calls.filter(({ step, from }) => step.key === key && from >= guaranteesApplyFrom)
    const strict = calls.flatMap((call) => toOperation(allowances, call) ?? [])
    // The state that survived the faults is unknown, so assume that it is whatever the first call found.
    if (guaranteesApplyFrom > 0) strict.push({ id: 0, from: 0, to: 0, found: 0, left: strict[0]?.found ?? 0 })
    const end = findLinearizationFailure(strict)
    check('linearizable', end === undefined, end?.operation.to ?? 0, () => {
      return `call ${end?.operation.id} of k${key} found ${end?.operation.found} where the state was ${end?.value}`
    })
  }
}

function checkOutcome(allowances: GuaranteeExceptions, call: EntityCall, check: Check): void {
  const { history } = allowances
  const { id, step, by, from, runs, error, response } = call
  const to = Math.min(call.to, by.to, Number.MAX_VALUE)
  const describe = (): string =>
    `call ${id} of k${step.key} ran ${runs.length} times: ${JSON.stringify(error ?? response)}`
  const dueAt = from + Math.min(step.timeout, step.abortMs ?? Infinity)
  const isStalled = history.faultsBetween(['stall'], dueAt, dueAt + 100, by.machine).length > 0
  check('deadline', to <= dueAt + 100 || (isStalled && to < Number.MAX_VALUE), dueAt, describe)
  check('once', runs.length <= (error?.maybeExecuted === false ? 0 : 1), runs.at(-1)?.from ?? to, describe)
  if (response !== undefined) check('once', step.method !== 'throw' && response.last === runs[0]?.saw, to, describe)
  const [run] = runs
  if (response !== undefined && run !== undefined && allowances.world.hasQueue) {
    check('lease', run.to < allowances.successorOpenedAt(run.instance), run.to, describe)
  }
  if (from >= history.healedAt) check('healed', response !== undefined, from, describe)
  if (step.surge !== undefined) {
    const { key, endsAt, slowMs } = step.surge
    if (from >= endsAt + recoveryTimeMs(step)) check('recovers', response !== undefined, from, describe)
    if (step.key !== key && slowMs > 0) check('apart', response !== undefined, from, describe)
  }
  if (error === undefined) return
  const hasThrown = step.method === 'throw' || step.heeds
  const isExpected = expectedCodes.test(error.code) || (error.code === 'ERR_OVERLOAD' && step.surge !== undefined)
  check('errors', isExpected && (error.code !== 'ERR_HANDLER' || hasThrown), to, describe)
  if (allowances.isGraceful) check('orderly', wouldFailAnyway(allowances, call), to, describe)
}

/**
 * Whether a call was allowed to fail in a run that has only graceful joins and shutdowns. A failure is allowed if it
 * would have happened even without a handoff, or if the call overlapped a method that runs longer than a handoff waits.
 */
function wouldFailAnyway({ world, history }: GuaranteeExceptions, { step, by, from, to, error }: EntityCall): boolean {
  if (by.leavesAt < to || step.abortMs !== undefined || step.timeout < 10_000 || step.surge !== undefined) return true
  if (error?.code === 'ERR_HANDLER' && step.method === 'throw') return true
  if (error?.code === 'ERR_BUSY') return world.maxWaiting < 100
  const runs = history.runs.filter((run) => run.from < to && run.to > from)
  const takesMs = ({ what }: MethodRun): number =>
    typeof what === 'number' ? (history.calls[what - 1] as EntityCall).step.takesMs : world.hookMs
  if (runs.some((run) => takesMs(run) > 2_000)) return true
  const busyMs = runs.reduce((sum, run) => sum + takesMs(run) + 4 * world.latencyMs[1], 0)
  return error?.code === 'ERR_TIMEOUT' && busyMs > step.timeout / 2
}

/**
 * Converts a call to an operation for the linearizability check. Returns undefined if the call neither changed nor
 * returned the state.
 */
function toOperation(allowances: GuaranteeExceptions, call: EntityCall): Operation | undefined {
  const { history } = allowances
  const { id, step, from, to, response, error } = call
  const [run] = call.runs
  if (run === undefined) return undefined
  const found = run.saw
  const left = valueAfter(call)
  if (response !== undefined) return { id, from, to, found, left }
  if (error?.code === 'ERR_HANDLER')
    return error.message.includes('as planned') ? { id, from, to, found, left } : undefined
  if (found === left) return undefined
  // An event proves that the call's change was stored.
  const events = history.listeners.flatMap(({ key, heard }) => (key === step.key ? heard : []))
  const heardAt = Math.min(...events.flatMap((event) => (event.id === id ? event.at : [])))
  const { key, token, from: openedAt } = run.instance
  const next = history.instances.find((each) => each.key === key && each.from > openedAt && each.token >= token)
  return { id, from: run.from, to: heardAt, until: next?.from ?? Infinity, found, left }
}
