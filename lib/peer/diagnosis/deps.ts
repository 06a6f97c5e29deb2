import type { Clock } from '../../common/time/clock.js'
import type { SeedResult } from '../../common/seed-hints.js'
import type { Reporter } from '../../common/warnings.js'
import type { GossipView } from '../../gossip/views.js'
import type { Transport } from '../../net/transport.js'
import type { Problems } from '../health/problems.js'
import type { SeedRejections } from '../health/seed-rejections.js'

/** The dependencies of the diagnostic checks. */
export interface CheckDeps {
  readonly view: GossipView
  readonly clock: Clock
  readonly transport: Transport
  readonly problems: Problems
  readonly reporter: Reporter
  readonly seedRejections: Pick<SeedRejections, 'active' | 'notReadyReason'>
  /** The peer's `SeedDiscovery`, typed structurally because this directory can't import it. */
  readonly seeds: {
    readonly result: SeedResult | undefined
    readonly functionError: Error | undefined
    lookupErrorOf(seed: string): string | undefined
    addresses(): readonly string[]
    addressesOf(seed: string): readonly string[]
    listsPeer(name: string): boolean
    isOwn(address: string, name: string): boolean
  }
}

/** The TTL for problems that are checked every second. Such a problem clears once it hasn't been seen for this long. */
export const ongoingProblemTtlMs = 3_000

/** Formats a list, showing only its first few items: `a, b, c and 2 more`. */
export function formatShortList(items: readonly string[], count = 3): string {
  return `${items.slice(0, count).join(', ')}${items.length > count ? ` and ${items.length - count} more` : ''}`
}
