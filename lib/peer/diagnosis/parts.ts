import type { Clock } from '../../common/time/clock.js'
import type { SeedResult } from '../../common/seed-hints.js'
import type { Reporter } from '../../common/warnings.js'
import type { Gossip } from '../../gossip/gossip.js'
import type { Transport } from '../../net/transport.js'
import type { Problems } from '../health/problems.js'

/** What the checks use of their peer. */
export interface CheckParts {
  readonly gossip: Gossip
  readonly clock: Clock
  readonly transport: Transport
  readonly problems: Problems
  readonly reporter: Reporter
  /** Undefined without a seed function, and during a stop. */
  seedResult(): SeedResult | undefined
  /** Seeds, without this peer's own address. */
  seeds(): readonly string[]
}

/** A condition that is checked each second is over when it has not shown for this long. */
export const conditionLastsMs = 3_000

/** Names the first few: `a, b, c and 2 more`. */
export function firstFew(texts: readonly string[]): string {
  return `${texts.slice(0, 3).join(', ')}${texts.length > 3 ? ` and ${texts.length - 3} more` : ''}`
}
