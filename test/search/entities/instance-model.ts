import { leaseFaults, type GuaranteeExceptions } from './allowances.js'
import type { Instance, MethodRun } from './history.js'
import type { Check } from './rules.js'

/** Entities finish moving within this time after a host joins, leaves or loses its lease. */
const maxRebalanceMs = 60_000

/** Checks where and when each key's instances were open, and which methods and hooks ran in them. */
export function checkInstances(allowances: GuaranteeExceptions, check: Check): void {
  const { world, history, guaranteesApplyFrom } = allowances
  for (let key = 0; key < world.keys; key++) {
    const instances = history.instances.filter((each) => each.key === key)
    instances.forEach((instance, at) => {
      if (instance.to > guaranteesApplyFrom) checkOwnerChange(allowances, instances.slice(0, at), instance, check)
    })
    const runs = history.runs.filter(({ instance }) => instance.key === key)
    checkRuns(allowances, runs, check)
    const isOpen = instances.some(({ from, to }) => from < history.healedAt && to > history.healedAt)
    const isKept = history.calls.find(({ from, step }) => from > history.healedAt && step.key === key)?.response?.isKept
    if (isKept === true || (isKept === false && world.idleMS < 10_000)) {
      check('open', isOpen === isKept, history.healedAt, () => `k${key} is ${isOpen ? 'open' : 'closed'}`)
    }
  }
}

function checkOwnerChange(
  allowances: GuaranteeExceptions,
  earlier: readonly Instance[],
  next: Instance,
  check: Check,
): void {
  const { world, history, guaranteesApplyFrom } = allowances
  const at = Math.max(next.from, guaranteesApplyFrom)
  const text = (old: Instance) => (): string =>
    `k${next.key} opens on ${next.by.machine} (token ${next.token}) after ${old.by.machine} (token ${old.token})`
  // A stale owner can open its instance even after the peer that replaced it has opened one.
  const isReplaced = allowances.earliestTakeoverAt(next, at) < at
  for (const old of earlier) {
    if (old.to > at)
      check('single', old.by !== next.by && (allowances.mayNotKnowItWasReplaced(old, at) || isReplaced), at, text(old))
  }
  const old = earlier.at(-1)
  if (old === undefined || old.from < guaranteesApplyFrom) return
  check('single', true, at, text(old))
  const hasMoved = old.by !== next.by
  if (world.hasQueue)
    check('token', isReplaced || (hasMoved ? next.token > old.token : next.token >= old.token), at, text(old))
  if (!hasMoved) return
  const since = old.from - maxRebalanceMs
  const hasChanged = history.processes.some(
    (each, index) =>
      (index >= world.machines && each.from > since && each.from < at) || (each.leavesAt < at && each.to > since),
  )
  const faults = history.faultsBetween([...leaseFaults, 'refuse'], since, at)
  // During a partition, an entity that has no owner yet opens on the caller's side, and moves when the partition heals.
  const isFirstOwner = earlier.every(({ by, token }) => by === old.by && token === old.token)
  const firstAt = earlier[0]?.from ?? at
  const isHealed =
    isFirstOwner && history.faultsBetween(['cut'], firstAt - maxRebalanceMs, firstAt).some(({ to }) => to <= at)
  check('stays', hasChanged || faults.length > 0 || isHealed, at, text(old))
}

function checkRuns(allowances: GuaranteeExceptions, runs: readonly MethodRun[], check: Check): void {
  const closed = new Set<Instance>()
  let running: MethodRun[] = []
  for (const run of runs) {
    const { instance, from, what } = run
    const text = `${what} of k${instance.key} begins on ${instance.by.machine}`
    check('serial', !closed.has(instance), from, () => `${text} after close`)
    if (what === 'close') closed.add(instance)
    running = running.filter(({ to }) => to > from)
    for (const other of running) {
      const isAllowed = mayOverlap(allowances, other, run)
      check('serial', isAllowed, from, () => `${text} while ${other.what} runs on ${other.instance.by.machine}`)
    }
    running.push(run)
  }
}

function mayOverlap(allowances: GuaranteeExceptions, earlier: MethodRun, later: MethodRun): boolean {
  const at = later.from
  // The `close` hook is allowed to overlap a method that the host has stopped waiting for.
  if (allowances.mayBeAbandoned(earlier, at) || (later.what === 'close' && allowances.mayBeAbandoned(later, at))) {
    return earlier.instance !== later.instance || later.what === 'close'
  }
  if (earlier.instance === later.instance) return false
  if (earlier.instance.by !== later.instance.by && at < allowances.guaranteesApplyFrom) return true
  return (
    allowances.mayNotKnowItWasReplaced(earlier.instance, at) || allowances.mayNotKnowItWasReplaced(later.instance, at)
  )
}
