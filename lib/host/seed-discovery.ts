import type { SeedResult } from '../common/seed-hints.js'
import type { Clock } from '../common/time/clock.js'
import type { Gossip } from '../gossip/gossip.js'
import { seedFunctionName } from '../gossip/joining/seeds.js'
import { hasLoopbackHost } from '../net/address/address.js'
import type { Transport } from '../net/transport.js'
import { findOwnAddress } from './auto-address.js'
import { LoopbackCheck } from './loopback-check.js'
import { SeedAddresses, type SeedFunction } from './seed-addresses.js'
import { SeedFunctionPoller } from './seed-function-poller.js'
import { SeedLookups } from './seed-lookups.js'

/**
 * How long a peer that isn't a seed waits for unresponsive seeds, in addition to the seed timeout of 5 s. That is long
 * enough for a cached list of seeds to expire, or for a seed to restart.
 */
const silentSeedsDelayMs = 55_000

/** Dependencies of a {@link SeedDiscovery}. */
interface SeedDiscoveryDeps {
  readonly gossip: Gossip
  readonly transport: Transport
  readonly clock: Clock
  readonly addressMap: Readonly<Record<string, string>>
  /** Schedules a tick of the gossip state machine. */
  kick(): void
  /** Called when the seed function fails, or a lookup shows that a complete peer is misconfigured. */
  onError(error: Error): void
  /** Called when a lookup shows that a joining peer is misconfigured, and must stop. */
  onMisconfigured(error: Error): void
}

/**
 * Supplies the gossip state machine with addresses to join through: the configured seeds, and the results of DNS
 * lookups or the seed function.
 */
export class SeedDiscovery {
  readonly #deps: SeedDiscoveryDeps
  readonly #seeds: SeedAddresses
  readonly #loopbackCheck: LoopbackCheck
  /** Resolves the seeds' hostnames. Undefined while the peer isn't running. */
  #lookups: SeedLookups | undefined
  #poller: SeedFunctionPoller | undefined
  /** Whether a seed's hostname has ever resolved to this peer. DNS can drop a peer that is shutting down. */
  #wasResolvedToSelf = false
  #hasFunctionResult = false
  #hasRemoteSeed = false

  constructor(deps: SeedDiscoveryDeps) {
    this.#deps = deps
    this.#seeds = new SeedAddresses(deps.addressMap)
    this.#loopbackCheck = new LoopbackCheck(this.#seeds, deps.transport)
  }

  /** Sets the seeds that were passed to the peer's constructor. */
  setInitial(seeds: readonly string[] | SeedFunction): void {
    this.#seeds.setInitial(seeds)
    if (this.#seeds.hasFunction) this.#deps.gossip.seeds.expectFunction()
  }

  /**
   * Adds a seed. Returns false if the address belongs to this peer, which is called `name`, or to a peer that is
   * already known.
   */
  add(seed: unknown, name: string): boolean {
    const { gossip, clock } = this.#deps
    const address = this.#seeds.add(seed)
    if (this.#seeds.isOwn(address, name)) return false
    this.#lookups?.watch(address)
    const state = gossip.view.peer(address)?.state
    if (state === 'alive' || state === 'suspect') return false
    const isRunning = this.#lookups !== undefined
    if (!isRunning) return true
    // Dial the address even if it belongs to a departed peer, which may have restarted without knowing any other peer.
    const added = gossip.seeds.add(address, 'added', clock.now())
    this.#deps.kick()
    return added && state === undefined
  }

  /**
   * Checks that the peer called `name` can be reached from the machines of its seeds, or of the given ones.
   *
   * @throws TelepathineError `ERR_ADDRESS`
   */
  check(name: string, seeds: readonly string[] = this.#seeds.all()): void {
    this.#loopbackCheck.check(name, seeds)
  }

  /** Checks the addresses that a lookup or the seed function has returned, and reports the first failure. */
  #checkDiscovered(name: string, addresses: readonly string[]): void {
    const lookups = this.#lookups
    this.#loopbackCheck.checkResolved(name, addresses).catch((error: Error) => {
      if (this.#lookups !== lookups || this.#hasRemoteSeed) return
      this.#hasRemoteSeed = true
      // A later change in DNS or a registry must not stop a peer that is already serving.
      if (this.#deps.gossip.view.isComplete) this.#deps.onError(error)
      else this.#deps.onMisconfigured(error)
    })
  }

  /** Detects this peer's address for `address: 'auto'`. See {@link findOwnAddress}. */
  findOwnAddress(bind: string, port: number, signal: AbortSignal): Promise<string> {
    const { transport, clock } = this.#deps
    return findOwnAddress({ seeds: this.#seeds, transport, clock, bind, port, signal })
  }

  /**
   * Starts discovery once the state machine is running as `name`. The peer joins through its seeds, and through the
   * peers that its previous incarnation knew.
   */
  start(name: string, knownPeers: readonly string[]): void {
    const { gossip, transport, clock } = this.#deps
    const seeds = this.#seeds
    for (const seed of new Set([...seeds.allExceptOwn(name), ...knownPeers]))
      gossip.seeds.add(seed, seeds.isInitial(seed) ? 'given' : 'added')
    this.#hasRemoteSeed = false
    const busy = { names: false, function: false }
    const setBusy = (kind: keyof typeof busy, isBusy: boolean): void => {
      busy[kind] = isBusy
      gossip.seeds.isLookingUp = busy.names || busy.function
    }
    const onAddresses = (seed: string, addresses: readonly string[]): void => {
      if (seed === seedFunctionName || !hasLoopbackHost(seed)) this.#checkDiscovered(name, addresses)
      this.#wasResolvedToSelf ||= addresses.includes(name)
      this.#hasFunctionResult ||= seed === seedFunctionName
      gossip.seeds.list(seed, addresses, clock.now())
      this.#deps.kick()
    }
    this.#lookups = new SeedLookups({
      name,
      seeds,
      transport,
      clock,
      isLive: (peer) => gossip.view.peer(peer)?.state === 'alive',
      isJoined: (address) => gossip.view.isJoined(address),
      setBusy: (isBusy) => setBusy('names', isBusy),
      onAddresses,
    })
    for (const seed of seeds.allExceptOwn(name)) this.#lookups.watch(seed)
    if (!seeds.hasFunction) return
    this.#poller = new SeedFunctionPoller({
      name,
      seeds,
      clock,
      setBusy: (isBusy) => setBusy('function', isBusy),
      onAddresses: (addresses) => onAddresses(seedFunctionName, addresses),
      onError: (error) => this.#deps.onError(error),
    })
    this.#poller.start()
  }

  /** Calls the seed function now. */
  refresh(): void {
    this.#poller?.refresh()
  }

  /**
   * Stops reporting seed function errors. Called when shutdown starts, because the queue that the function queries may
   * already be closed.
   */
  suppressErrors(): void {
    if (this.#poller !== undefined) this.#poller.isStopping = true
  }

  /** Stops making new DNS lookups and seed function calls. The results of pending ones are still used. */
  stopPolling(): void {
    this.#lookups?.stopPolling()
    this.#poller?.stopPolling()
  }

  stop(): void {
    this.#lookups?.stop()
    this.#poller?.stop()
    this.#lookups = this.#poller = undefined
  }

  /** Addresses to join through, including those from the seed function but excluding this peer's own. */
  addresses(): string[] {
    return [...new Set([...this.#seeds.allExceptOwn(this.#deps.gossip.view.name), ...(this.#poller?.addresses ?? [])])]
  }

  /** Returns the addresses that a seed's hostname resolves to, or else the seed itself. */
  addressesOf(seed: string): readonly string[] {
    const isPeer = this.#deps.gossip.view.peer(seed) !== undefined
    return isPeer ? [seed] : (this.#lookups?.addressesOf(seed) ?? [seed])
  }

  /** The outcome of recent seed function calls. Undefined if there is no seed function, or during shutdown. */
  get result(): SeedResult | undefined {
    return this.#poller?.isStopping === false ? this.#poller.result : undefined
  }

  /** The error of the latest seed function call, if it failed. */
  get functionError(): Error | undefined {
    return this.#poller?.error
  }

  /** Returns why DNS hasn't responded to the latest lookup of a seed's hostname, if it hasn't. */
  lookupErrorOf(seed: string): string | undefined {
    return this.#lookups?.errors.get(seed)
  }

  get hasFunction(): boolean {
    return this.#seeds.hasFunction
  }

  /**
   * How long the peer called `name` must wait before it founds a cluster, if no seed responds. It needn't wait if it is
   * one of its own seeds, or if the seeds are known to list nobody. The delay is infinite while discovery is failing,
   * because the peer then can't ask the peers that may have the cluster's state.
   */
  foundingDelayMs(name: string): number {
    if (this.#isFailing) return Infinity
    if (this.listsPeer(name)) return 0
    return this.addresses().every((seed) => this.addressesOf(seed).length === 0) ? 0 : silentSeedsDelayMs
  }

  /**
   * Whether the seed function or DNS isn't responding. Some resolvers fail for the name of a host that is down, so DNS
   * errors are ignored once a seed has been reached.
   */
  get #isFailing(): boolean {
    if (this.#poller?.isResponding === false) return true
    if (!this.#lookups?.errors.size) return false
    const { view } = this.#deps.gossip
    const isReached = (address: string): boolean => view.isJoined(address) && !this.isOwn(address, view.name)
    return !this.addresses().some((seed) => this.addressesOf(seed).some(isReached))
  }

  /** Whether any seed has ever used a hostname other than `localhost`. */
  get hasHostName(): boolean {
    return this.#seeds.hasHostName
  }

  /**
   * Whether the seeds imply a cluster that the peer called `name` should have met. A peer that is among its own seeds
   * may be the first member, so they imply nothing once it `hasSearched` for the others.
   */
  impliesCluster(name: string, hasSearched: boolean): boolean {
    if (this.hasFunction && !this.#hasFunctionResult) return true
    const addresses = [...this.#seeds.all(), ...(this.#poller?.addresses ?? [])].flatMap((seed) => {
      const resolved = this.#lookups?.addressesOf(seed) ?? []
      return resolved.length > 0 ? resolved : [seed]
    })
    const isSeed = this.#wasResolvedToSelf || this.includes(name) || addresses.some((seed) => this.isOwn(seed, name))
    return this.includesOtherPeer(name, addresses) && !(isSeed && hasSearched)
  }

  /** Whether any seed points to the peer called `name`. */
  includes(name: string): boolean {
    return this.#seeds.includes(name)
  }

  /** Like {@link SeedDiscovery.includes}, but also checks the addresses that hostnames resolve to. */
  listsPeer(name: string): boolean {
    const isOwn = (seed: string): boolean => [seed, ...this.addressesOf(seed)].some((each) => this.isOwn(each, name))
    return this.includes(name) || this.addresses().some(isOwn)
  }

  /**
   * Whether any of `addresses` points to a peer other than the one called `name`. By default, it checks the initial and
   * added seeds.
   */
  includesOtherPeer(name: string, addresses: readonly string[] = this.#seeds.all()): boolean {
    return addresses.some((seed) => !this.isOwn(seed, name))
  }

  /**
   * Whether an address points to this peer, either because it matches the peer's name or because a connection to it
   * reached this peer.
   */
  isOwn(address: string, name: string): boolean {
    return this.#seeds.isOwn(address, name) || this.#deps.transport.isOwnAddress?.(address) === true
  }
}
