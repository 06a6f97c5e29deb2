import type { SharedRegistry } from '../maps/shared.js'
import { counter, byLabel, type Family, gauge, unlabeled } from './families.js'

/** The metrics for shared maps, counters and presence lists. */
export function sharedFamilies(shared: SharedRegistry): Family[] {
  return [
    gauge('shared_entries', 'Shared map keys, counter shares and presence entries.', ['kind'], () =>
      byLabel('kind', shared.countEntries()),
    ),
    gauge('shared_bytes', 'Size of the values in shared maps and counters, and of their tombstones.', ['kind'], () =>
      byLabel('kind', { value: shared.stats.valueBytes, deletion: shared.stats.deletionBytes }),
    ),
    gauge('shared_limit_bytes', 'Size limit for shared values (maxSharedBytes).', [], () =>
      unlabeled(shared.stats.limitBytes),
    ),
    counter('shared_deletions_evicted_total', 'Tombstones dropped early to stay within their budget.', [], () =>
      unlabeled(shared.stats.evicted),
    ),
  ]
}
