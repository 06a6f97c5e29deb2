/** Resolves the host names among the seeds. `gossip/joining/seed-dialler.ts` dials their addresses. */
import { isIP } from 'node:net'
import type { Clock } from '../common/time/clock.js'
import { createDebug } from '../common/debug.js'
import { formatAddress, parseAddress, parseHost } from '../net/address/address.js'
import type { Transport } from '../net/transport.js'
import type { SeedAddresses } from './seed-addresses.js'

const log = createDebug('telepathine:host')

/** Time between two look-ups of a host name, and between two calls of the seed function. */
export const lookEveryMs = 5_000

/** What {@link SeedLookups} use of their host. */
export interface SeedLookupParts {
  /** Name of the peer. */
  readonly name: string
  readonly seeds: SeedAddresses
  readonly transport: Pick<Transport, 'addressesOf'>
  readonly clock: Clock
  /** Whether a name is that of a live peer. */
  isLive(name: string): boolean
  /** Called when the first look-up begins, and when the last one has ended. */
  busy(isBusy: boolean): void
  /** Receives the present addresses of a seed, with the peer's name in place of its own ones. */
  found(seed: string, addresses: readonly string[]): void
}

/** Looks up the host names among the seeds at regular intervals, for one incarnation. A failure changes nothing. */
export class SeedLookups {
  readonly #parts: SeedLookupParts
  /** Seeds with a look-up in progress. */
  readonly #pending = new Set<string>()
  #cancelTimer: (() => void) | undefined
  #isStopped = false

  constructor(parts: SeedLookupParts) {
    this.#parts = parts
  }

  /** Looks up a seed if its host is a name, now and from now on. */
  follow(seed: string): void {
    const { name, seeds, transport, clock } = this.#parts
    const target = seeds.hostNameOf(seed)
    if (target === undefined || transport.addressesOf === undefined) return
    this.#cancelTimer ??= clock.after(lookEveryMs, () => {
      this.#cancelTimer = undefined
      for (const each of seeds.of(name)) this.follow(each)
    })
    if (!this.#pending.has(seed) && !this.#parts.isLive(seed)) void this.#lookUp(seed, target.host, target.port)
  }

  stop(): void {
    this.#isStopped = true
    this.#cancelTimer?.()
  }

  async #lookUp(seed: string, host: string, port: number): Promise<void> {
    const { name, seeds, transport } = this.#parts
    let addresses: string[]
    this.#pending.add(seed)
    this.#parts.busy(true)
    try {
      const hosts = (await transport.addressesOf?.(host)) ?? []
      addresses = hosts.map((each) => formatAddress(parseHost(each), port))
    } catch (error) {
      log('%s cannot look up %s: %s', name, host, error)
      return
    } finally {
      this.#pending.delete(seed)
      if (!this.#isStopped) this.#parts.busy(this.#pending.size > 0)
    }
    const listed = addresses.map((each) => (seeds.isOwn(each, name) ? name : each))
    // A peer with a host name does not know its own address, which may be any of several.
    if (listed.length > 1 && isIP(parseAddress(name).host) === 0) listed.push(name)
    if (!this.#isStopped) this.#parts.found(seed, listed)
  }
}
