/** Resolves the host names among the seeds. `gossip/joining/seeds.ts` dials their addresses. */
import { isIP } from 'node:net'
import type { Clock } from '../common/time/clock.js'
import { createDebug } from '../common/debug.js'
import { errorCodeOf, toError } from '../common/thrown.js'
import { formatAddress, parseAddress, parseHost } from '../net/address/address.js'
import type { Transport } from '../net/transport.js'
import type { SeedAddresses } from './seed-addresses.js'

const log = createDebug('telepathine:host')

/** The interval between lookups of a hostname, and between calls to the seed function. */
export const seedPollIntervalMs = 5_000
/**
 * The DNS lookup interval for a seed hostname that doesn't lead to any live peer. It is shorter than the normal
 * interval because the seed might restart at a new address, and a restarted seed waits only 5 s for other peers to
 * connect.
 */
const fastPollIntervalMs = 1_000
/**
 * The initial retry delay while no seed addresses are known yet. It doubles with each retry, until the regular polling
 * takes over.
 */
export const initialRetryDelayMs = 100

/** Dependencies of {@link SeedLookups}. */
export interface SeedLookupDeps {
  /** This peer's name. */
  readonly name: string
  readonly seeds: SeedAddresses
  readonly transport: Pick<Transport, 'addressesOf'>
  readonly clock: Clock
  /** Whether the peer with this name is alive. */
  isLive(name: string): boolean
  /**
   * Whether a live peer has been reached at this seed or resolved address. That peer's name can differ from the
   * address.
   */
  isJoined(address: string): boolean
  /**
   * Called with true while any hostname has yet to resolve for the first time and is still being looked up, and with
   * false otherwise.
   */
  setBusy(isBusy: boolean): void
  /** Receives a seed's current addresses, with this peer's own addresses replaced by its name. */
  onAddresses(seed: string, addresses: readonly string[]): void
}

/**
 * Periodically resolves the hostnames among the seeds, for the duration of one incarnation. If a lookup fails, the
 * previous addresses are kept.
 */
export class SeedLookups {
  readonly #deps: SeedLookupDeps
  /** The seeds whose DNS lookup is in flight. */
  readonly #pendingSeeds = new Set<string>()
  /** The latest addresses of each seed that has resolved at least once. */
  readonly #resolvedSeeds = new Map<string, readonly string[]>()
  /** Seeds that have never resolved, each with a function that cancels its next retry. */
  readonly #unresolvedSeeds = new Map<string, (() => void) | undefined>()
  /**
   * Why DNS hasn't responded to the latest lookup of each seed. A response that the name doesn't exist isn't an error,
   * because that is how DNS returns an empty list.
   */
  readonly errors = new Map<string, string>()
  #cancelTimer: (() => void) | undefined
  #sinceFullPollMs = 0
  #isPollingStopped = false
  #isStopped = false

  constructor(deps: SeedLookupDeps) {
    this.#deps = deps
  }

  /**
   * If a seed has a hostname, resolves it immediately and then periodically. Lookups are skipped while a live peer has
   * the seed as its name.
   */
  watch(seed: string): void {
    const { seeds, transport, clock } = this.#deps
    const target = seeds.hostNameTarget(seed)
    if (target === undefined || transport.addressesOf === undefined || this.#isPollingStopped) return
    this.#cancelTimer ??= clock.after(fastPollIntervalMs, () => this.#poll())
    if (!this.#pendingSeeds.has(seed) && !this.#deps.isLive(seed)) void this.#lookUp(seed, target.host, target.port)
  }

  /** Returns the latest addresses of a seed's hostname, or undefined if the seed isn't being looked up. */
  addressesOf(seed: string): readonly string[] | undefined {
    return this.#resolvedSeeds.get(seed) ?? (this.#unresolvedSeeds.has(seed) ? [] : undefined)
  }

  #poll(): void {
    const { name, seeds, clock } = this.#deps
    this.#cancelTimer = clock.after(fastPollIntervalMs, () => this.#poll())
    this.#sinceFullPollMs = (this.#sinceFullPollMs + fastPollIntervalMs) % seedPollIntervalMs
    const isAlive = (address: string): boolean => this.#deps.isJoined(address) || seeds.isOwn(address, name)
    for (const seed of seeds.allExceptOwn(name)) {
      if (this.#sinceFullPollMs === 0 || this.#resolvedSeeds.get(seed)?.some(isAlive) !== true) this.watch(seed)
    }
  }

  /** Stops making new lookups. The results of pending lookups are still used. */
  stopPolling(): void {
    this.#isPollingStopped = true
    this.#cancelTimer?.()
    for (const cancel of this.#unresolvedSeeds.values()) cancel?.()
    this.#updateBusyState()
  }

  stop(): void {
    this.#isStopped = true
    this.stopPolling()
  }

  #updateBusyState(): void {
    const isAwaited = (seed: string): boolean => !this.#isPollingStopped || this.#pendingSeeds.has(seed)
    if (!this.#isStopped) this.#deps.setBusy([...this.#unresolvedSeeds.keys()].some(isAwaited))
  }

  /** @param retryDelayMs the delay before a retry, if this lookup fails and the hostname has never resolved */
  async #lookUp(seed: string, host: string, port: number, retryDelayMs = initialRetryDelayMs): Promise<void> {
    const { name, seeds, transport, clock } = this.#deps
    let addresses: string[] | undefined
    const isFirst = !this.#resolvedSeeds.has(seed) && !this.#unresolvedSeeds.has(seed)
    if (isFirst) this.#unresolvedSeeds.set(seed, undefined)
    if (isFirst) this.errors.set(seed, 'no response')
    this.#pendingSeeds.add(seed)
    this.#updateBusyState()
    try {
      const hosts = (await transport.addressesOf?.(host)) ?? []
      addresses = hosts.map((each) => formatAddress(parseHost(each), port))
      this.errors.delete(seed)
    } catch (error) {
      log('%s cannot look up %s: %s', name, host, error)
      if (errorCodeOf(error) === 'ENOTFOUND') this.errors.delete(seed)
      else this.errors.set(seed, toError(error).message)
    }
    this.#pendingSeeds.delete(seed)
    if (addresses?.length) {
      this.#resolvedSeeds.set(seed, addresses)
      this.#unresolvedSeeds.delete(seed)
    } else if (
      (isFirst || retryDelayMs > initialRetryDelayMs) &&
      retryDelayMs < seedPollIntervalMs / 2 &&
      !this.#isPollingStopped
    ) {
      const retry = (): void => void this.#lookUp(seed, host, port, 2 * retryDelayMs)
      this.#unresolvedSeeds.set(seed, clock.after(retryDelayMs, retry))
    }
    this.#updateBusyState()
    if (addresses === undefined) return
    const listed = addresses.map((each) => (seeds.isOwn(each, name) ? name : each))
    // A peer that is named by a hostname doesn't know its own IP address. Any of these addresses might be its own, so
    // assume that this peer is one of the seeds.
    if (listed.length > 1 && isIP(parseAddress(name).host) === 0) listed.push(name)
    if (!this.#isStopped) this.#deps.onAddresses(seed, listed)
  }
}
