import type { EntityStats } from '../work/routing/entity-stats.js'
import { otherServicesLabel } from '../work/stats.js'
import { type Family, gauge } from './families.js'

/** Maximum number of entity types that get their own label value. The rest are grouped under `_other`. */
const maxTypeLabels = 64

/** The metrics of the entities that this peer hosts. */
export function entityFamilies(types: () => ReadonlyMap<string, () => EntityStats> | undefined): Family[] {
  const perType = (name: string, help: string, field: keyof EntityStats): Family =>
    gauge(name, help, ['entity'], () => {
      const sums = new Map<string, number>()
      for (const [type, read] of types() ?? []) {
        const label = sums.size < maxTypeLabels ? type : otherServicesLabel
        sums.set(label, (sums.get(label) ?? 0) + read()[field])
      }
      return Array.from(sums, ([entity, sum]) => [{ entity }, sum] as const)
    })
  return [
    perType('entities_open', 'Open entities on this peer.', 'open'),
    perType('entity_calls_waiting', 'Calls waiting for an entity on this peer.', 'waiting'),
    perType('entity_listeners', "Listeners on any peer that are subscribed to this peer's entities.", 'listeners'),
    perType('entity_shards', 'Entity shards that this peer owns, out of 1,024 per type.', 'shards'),
  ]
}
