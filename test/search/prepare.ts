import { checks } from '../../lib/common/pure/checks.js'
import { thresholdHits, thresholds, type Threshold } from '../../lib/common/pure/thresholds.js'
import type { World } from './plan.js'

/** The names of the peers that have warned that their writes didn't reach any other peer. */
const warnedPeers = new Set<string>()

/** Applies a run's process-wide settings, and returns a function that restores the previous ones. */
export function applyGlobalSettings(world: Pick<World, 'thresholds'>, onCrash: (error: unknown) => void): () => void {
  const before = { thresholds: { ...thresholds }, checks: { ...checks } }
  Object.assign(thresholds, world.thresholds)
  takeThresholdCounts()
  checks.isOn = true
  process.on('uncaughtException', onCrash)
  // Silence the warnings, because plans trigger them on purpose.
  const printers = process.listeners('warning')
  process.removeAllListeners('warning')
  process.on('warning', recordWarning)
  return () => {
    warnedPeers.clear()
    process.off('warning', recordWarning)
    for (const printer of printers) process.on('warning', printer)
    process.off('uncaughtException', onCrash)
    Object.assign(thresholds, before.thresholds)
    Object.assign(checks, before.checks)
  }
}

function recordWarning({ message }: Error): void {
  const [, name] = /^(\S+) has stopped, .* reached no peer/.exec(message) ?? []
  if (name !== undefined) warnedPeers.add(name)
}

/** Whether a peer has warned, since the previous call, that its writes didn't reach any other peer. */
export async function takeLostWritesWarning(name: string): Promise<boolean> {
  // Node.js emits warnings on the next tick.
  await new Promise((resolve) => process.nextTick(resolve))
  return warnedPeers.delete(name)
}

/** Returns how often each of the library's internal `thresholds` was exceeded since the previous call. */
export function takeThresholdCounts(): Record<Threshold, number> {
  const counts = { ...thresholdHits }
  for (const name of Object.keys(thresholdHits)) thresholdHits[name as Threshold] = 0
  return counts
}
