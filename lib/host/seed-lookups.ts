/** Resolves the host names among the seeds. `gossip/joining/seeds.ts` dials their addresses. */
import { isIP } from 'node:net'
import type { Clock } from '../common/time/clock.js'
import { createDebug } from '../common/debug.js'
import { formatAddress, parseAddress, parseHost } from '../net/address/address.js'
import type { Transport } from '../net/transport.js'
import type { SeedAddresses } from './seed-addresses.js'

const log = createDebug('telepathine:host')

/** Time between two look-ups of a host name, and between two calls of the seed function. */
export const lookEveryMs = 5_000
/** The interval for a hostname with no live peer. Its seed may restart at a new address and wait only 5 s for peers. */
const missingEveryMs = 1_000
/** Initial retry delay while no addresses are known yet. It doubles until the next periodic lookup takes over. */
export const retryMs = 100

/** Dependencies of {@link SeedLookups}. */
export interface SeedLookupDeps {
  /** Name of the peer. */
  readonly name: string
  readonly seeds: SeedAddresses
  readonly transport: Pick<Transport, 'addressesOf'>
  readonly clock: Clock
  /** Whether a name is that of a live peer. */
  isLive(name: string): boolean
  /** Whether the peer behind a seed or a listed address is alive. Its name can differ from the address. */
  isJoined(address: string): boolean
  /** Reports whether a name has yet to list its addresses. */
  busy(isBusy: boolean): void
  /** Receives the present addresses of a seed, with the peer's name in place of its own addresses. */
  found(seed: string, addresses: readonly string[]): void
}

/** Looks up the host names among the seeds at regular intervals, for one incarnation. A failure changes nothing. */
export class SeedLookups {
  readonly #deps: SeedLookupDeps
  /** Seeds with a look-up in progress. */
  readonly #pending = new Set<string>()
  /** Seeds that have listed an address, with their latest addresses. */
  readonly #listed = new Map<string, readonly string[]>()
  /** Seeds that have not listed an address yet, each with a function that cancels its next try. */
  readonly #unlisted = new Map<string, (() => void) | undefined>()
  #cancelTimer: (() => void) | undefined
  #sinceLookMs = 0
  #isFinishing = false
  #isStopped = false

  constructor(deps: SeedLookupDeps) {
    this.#deps = deps
  }

  /** If a seed has a hostname, resolves it immediately and then periodically. */
  follow(seed: string): void {
    const { seeds, transport, clock } = this.#deps
    const target = seeds.hostNameOf(seed)
    if (target === undefined || transport.addressesOf === undefined || this.#isFinishing) return
    this.#cancelTimer ??= clock.after(missingEveryMs, () => this.#lookAgain())
    if (!this.#pending.has(seed) && !this.#deps.isLive(seed)) void this.#lookUp(seed, target.host, target.port)
  }

  /** The latest addresses of a seed's host name. Undefined if it is not looked up. */
  addressesOf(seed: string): readonly string[] | undefined {
    return this.#listed.get(seed) ?? (this.#unlisted.has(seed) ? [] : undefined)
  }

  #lookAgain(): void {
    const { name, seeds, clock } = this.#deps
    this.#cancelTimer = clock.after(missingEveryMs, () => this.#lookAgain())
    this.#sinceLookMs = (this.#sinceLookMs + missingEveryMs) % lookEveryMs
    const isAlive = (address: string): boolean => this.#deps.isJoined(address) || seeds.isOwn(address, name)
    for (const seed of seeds.of(name)) {
      if (this.#sinceLookMs === 0 || this.#listed.get(seed)?.some(isAlive) !== true) this.follow(seed)
    }
  }

  /** Stops making new lookups. The results of pending lookups are still used. */
  finish(): void {
    this.#isFinishing = true
    this.#cancelTimer?.()
    for (const cancel of this.#unlisted.values()) cancel?.()
    this.#reportBusy()
  }

  stop(): void {
    this.#isStopped = true
    this.finish()
  }

  #reportBusy(): void {
    const isAwaited = (seed: string): boolean => !this.#isFinishing || this.#pending.has(seed)
    if (!this.#isStopped) this.#deps.busy([...this.#unlisted.keys()].some(isAwaited))
  }

  /** @param pauseMs the pause before a retry, if this look-up fails and the name has never listed an address */
  async #lookUp(seed: string, host: string, port: number, pauseMs = retryMs): Promise<void> {
    const { name, seeds, transport, clock } = this.#deps
    let addresses: string[] | undefined
    const isFirst = !this.#listed.has(seed) && !this.#unlisted.has(seed)
    if (isFirst) this.#unlisted.set(seed, undefined)
    this.#pending.add(seed)
    this.#reportBusy()
    try {
      const hosts = (await transport.addressesOf?.(host)) ?? []
      addresses = hosts.map((each) => formatAddress(parseHost(each), port))
    } catch (error) {
      log('%s cannot look up %s: %s', name, host, error)
    }
    this.#pending.delete(seed)
    if (addresses?.length) {
      this.#listed.set(seed, addresses)
      this.#unlisted.delete(seed)
    } else if ((isFirst || pauseMs > retryMs) && pauseMs < lookEveryMs / 2 && !this.#isFinishing) {
      const again = (): void => void this.#lookUp(seed, host, port, 2 * pauseMs)
      this.#unlisted.set(seed, clock.after(pauseMs, again))
    }
    this.#reportBusy()
    if (addresses === undefined) return
    const listed = addresses.map((each) => (seeds.isOwn(each, name) ? name : each))
    // A peer with a host name does not know its own address, which may be any of several.
    if (listed.length > 1 && isIP(parseAddress(name).host) === 0) listed.push(name)
    if (!this.#isStopped) this.#deps.found(seed, listed)
  }
}
