import { checks } from '../../lib/common/pure/checks.js'
import { crossings, thresholds, type Threshold } from '../../lib/common/pure/thresholds.js'
import type { World } from './plan.js'

/** Names of the peers that have warned that their writes reached no peer. */
const warnedPeers = new Set<string>()

/** Sets what is global to the process. Returns a function that undoes it. */
export function applyGlobalSettings(world: Pick<World, 'thresholds'>, onCrash: (error: unknown) => void): () => void {
  const before = { thresholds: { ...thresholds }, checks: { ...checks } }
  Object.assign(thresholds, world.thresholds)
  takeThresholdCounts()
  checks.isOn = true
  process.on('uncaughtException', onCrash)
  // Peers warn of what the plans do on purpose.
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

/** Whether a peer has warned since the last call that its writes reached no peer. */
export async function hasWarnedOfWrites(name: string): Promise<boolean> {
  // Node.js emits a warning in the next tick
  await new Promise((resolve) => process.nextTick(resolve))
  return warnedPeers.delete(name)
}

/** How often each threshold was crossed since the last call. */
export function takeThresholdCounts(): Record<Threshold, number> {
  const counts = { ...crossings }
  for (const name of Object.keys(crossings)) crossings[name as Threshold] = 0
  return counts
}
