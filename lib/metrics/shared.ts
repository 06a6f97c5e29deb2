import type { Shared } from '../maps/shared.js'
import { counter, each, type Family, gauge, only } from './families.js'

/** The metrics of what all peers share. */
export function sharedFamilies(shared: Shared): Family[] {
  return [
    gauge('shared_entries', 'Keys of shared maps, shares of counters, and entries of presence lists.', ['kind'], () =>
      each('kind', shared.census()),
    ),
    gauge('shared_bytes', 'Size of the values of shared maps and counters, and of their deletions.', ['kind'], () =>
      each('kind', { value: shared.stats.valueBytes, deletion: shared.stats.deletionBytes }),
    ),
    gauge('shared_limit_bytes', 'Limit for the size of those values: maxSharedBytes.', [], () =>
      only(shared.stats.limitBytes),
    ),
    counter('shared_deletions_evicted_total', 'Deletions that were forgotten early, for their budget.', [], () =>
      only(shared.stats.evicted),
    ),
  ]
}
