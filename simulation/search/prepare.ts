import { checks } from '../../lib/common/pure/checks.js'
import { crossings, thresholds, type Threshold } from '../../lib/common/pure/thresholds.js'
import type { World } from './plan.js'

/** Sets what is global to the process. Returns a function that undoes it. */
export function prepare(world: World, crashed: (error: unknown) => void): () => void {
  const before = { thresholds: { ...thresholds }, checks: { ...checks } }
  Object.assign(thresholds, world.thresholds)
  takeCrossings()
  checks.isOn = true
  process.on('uncaughtException', crashed)
  // Peers warn of what the plans do on purpose.
  const printers = process.listeners('warning')
  process.removeAllListeners('warning')
  return () => {
    for (const printer of printers) process.on('warning', printer)
    process.off('uncaughtException', crashed)
    Object.assign(thresholds, before.thresholds)
    Object.assign(checks, before.checks)
  }
}

/** How often each threshold was crossed since the last call. */
export function takeCrossings(): Record<Threshold, number> {
  const counts = { ...crossings }
  for (const name of Object.keys(crossings)) crossings[name as Threshold] = 0
  return counts
}
