import type { Shared } from '../maps/shared.js'
import { counter, each, type Family, gauge, only } from './families.js'

/** The metrics of what all peers share. */
export function sharedFamilies(shared: Shared): Family[] {
  return [
    gauge('shared_entries', 'Shared map keys, counter shares and presence entries.', ['kind'], () =>
      each('kind', shared.census()),
    ),
    gauge('shared_bytes', 'Size of the values in shared maps and counters, and of their tombstones.', ['kind'], () =>
      each('kind', { value: shared.stats.valueBytes, deletion: shared.stats.deletionBytes }),
    ),
    gauge('shared_limit_bytes', 'Size limit for shared values (maxSharedBytes).', [], () =>
      only(shared.stats.limitBytes),
    ),
    counter('shared_deletions_evicted_total', 'Tombstones dropped early to stay within their budget.', [], () =>
      only(shared.stats.evicted),
    ),
  ]
}
