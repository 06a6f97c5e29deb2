import {
  emptyTraffic,
  type LinkDown,
  type LinkProgress,
  type OpenOptions,
  type Traffic,
  type Transport,
  type TransportHandlers,
} from '../../lib/net/transport.js'
import { connectRetryDelayMs, connectTimeoutMs, Link, type LinkOwner } from './link.js'
import type { Machine } from './machine.js'
import type { Network } from './network.js'
import type { ScheduledEvent } from './queue.js'

/**
 * The initial delay before a persistent link is reconnected. It doubles with each failure, up to `maxReconnectDelayMs`.
 */
const initialReconnectDelayMs = 100
const maxReconnectDelayMs = 5_000

/** The duration of a DNS lookup. It is also used for a connection attempt to a hostname that fails immediately. */
const dnsLookupUs = 500

/** A peer's sockets on the virtual network, which are valid until its machine crashes. */
export class VirtualTransport implements Transport, LinkOwner {
  readonly machine: Machine
  cluster: string | undefined
  readonly #network: Network
  readonly #epoch: number
  readonly #links = new Map<string, Link>()
  /** The link that was opened for each hostname address. The link is reused for that hostname until it goes down. */
  readonly #linksByHostname = new Map<string, Link>()
  #persistentPeers = new Set<string>()
  readonly #reconnectDelaysMs = new Map<string, number>()
  #handlers: TransportHandlers | undefined
  #maxDatagramBytes = 0
  #maxFrameBytes = 0
  readonly traffic: Traffic = emptyTraffic()

  constructor(machine: Machine, network: Network) {
    this.machine = machine
    this.#network = network
    this.#epoch = machine.epoch
  }

  /** Whether the transport hasn't been opened yet, has been closed, or has crashed. */
  get isClosed(): boolean {
    return this.#handlers === undefined
  }

  /** Number of connections, including those that are still being established. */
  get links(): number {
    return this.#links.size
  }

  async open(options: OpenOptions, handlers: TransportHandlers): Promise<{ host: string; port: number }> {
    return this.openNow(options, handlers)
  }

  /**
   * Like {@link open}, but synchronous, because a `BarePeer` (which runs only the gossip protocol) doesn't use
   * promises.
   */
  openNow(
    options: Pick<OpenOptions, 'maxDatagramBytes' | 'maxFrameBytes'> & { readonly cluster?: string },
    handlers: TransportHandlers,
  ): { host: string; port: number } {
    const { machine } = this
    if (machine.epoch !== this.#epoch) throw systemError('ENETDOWN', 'network is down')
    if (machine.socket !== undefined) throw systemError('EADDRINUSE', `address already in use ${machine.name}`)
    machine.socket = this
    this.cluster = options.cluster
    this.#handlers = handlers
    this.#maxDatagramBytes = options.maxDatagramBytes
    this.#maxFrameBytes = options.maxFrameBytes
    return { host: machine.host, port: machine.port }
  }

  sendDatagram(to: string, parts: readonly Uint8Array[]): void {
    if (this.isClosed) return
    const bytes = concatBytes(parts)
    this.traffic.datagramsOut++
    this.traffic.datagramBytesOut += bytes.length
    this.#network.sendDatagram(this.machine, to, bytes, this.#maxDatagramBytes)
  }

  sendFrame(to: string, parts: readonly Uint8Array[]): number {
    if (this.isClosed) return 0
    const bytes = concatBytes(parts)
    const link = this.#findLink(to) ?? this.#dialAddress(to)
    if (link === undefined || bytes.length > this.#maxFrameBytes || !link.send(bytes)) {
      this.traffic.dropped++
    } else {
      this.traffic.framesOut++
      this.traffic.frameBytesOut += bytes.length
    }
    return link?.backlogBytes ?? 0
  }

  addressesOf(host: string): Promise<readonly string[]> {
    return new Promise((resolve, reject) => {
      this.#scheduleInput(() => {
        const hosts = this.#network.resolve(host).map((machine) => machine.host)
        if (hosts.length > 0) resolve(hosts)
        else reject(systemError('ENOTFOUND', `${host} has no address`))
      })
    })
  }

  /**
   * Checks whether a peer's port accepts connections, which it does even if the process is stalled. If there is no
   * response, retries every second until `connectTimeoutMs` has passed.
   */
  async mayRun(name: string): Promise<boolean> {
    const network = this.#network
    const [from, to] = [this.machine, network.machine(name)]
    if (to === undefined) return false
    for (let waitedMs = 0; waitedMs < connectTimeoutMs; waitedMs += connectRetryDelayMs) {
      const isReachable = !to.isHostDown && network.passes(from, to, 'stream') && network.passes(to, from, 'stream')
      await new Promise<void>((resolve) =>
        this.#scheduleInput(resolve, isReachable ? dnsLookupUs : connectRetryDelayMs * 1_000),
      )
      if (isReachable) return to.socket !== undefined && !network.refuses(from, to)
    }
    return false
  }

  /**
   * Reports whether the path to a peer is blocked, or whether a frame from that peer is partly received. The latter
   * only happens on a throttled link.
   *
   * @internal
   */
  progressOf(name: string): LinkProgress {
    const network = this.#network
    const [from, to] = [this.machine, network.machine(name)]
    if (!(to && network.passes(from, to, 'stream') && network.passes(to, from, 'stream'))) return 'failing'
    return this.#findLink(name)?.isReceiving ? 'receiving' : 'none'
  }

  keep(names: readonly string[]): void {
    if (this.isClosed) return
    this.#persistentPeers = new Set(names)
    for (const name of names) if (!this.#links.has(name) && !this.#reconnectDelaysMs.has(name)) this.#dial(name)
  }

  drop(name: string): void {
    this.#persistentPeers.delete(name)
    const link = this.#links.get(name)
    this.#links.delete(name)
    link?.close()
  }

  backlog(to: string): number {
    return this.#findLink(to)?.backlogBytes ?? 0
  }

  async close(): Promise<void> {
    if (this.isClosed) return
    if (this.machine.socket === this) this.machine.socket = undefined
    this.#closeLinks(false)
  }

  /** Closes all connections after a crash. The other ends are notified, unless the whole host is down. */
  onProcessKilled(): void {
    this.#closeLinks(this.machine.isHostDown)
  }

  receiveDatagram(bytes: Uint8Array, from: Machine): void {
    this.traffic.datagramsIn++
    this.traffic.datagramBytesIn += bytes.length
    this.#network.delivered(from, this.machine, 'datagram', bytes)
    this.#handlers?.datagram(bytes, from.name)
  }

  /** Receives a frame. */
  receiveFrame(bytes: Uint8Array, from: string): void {
    this.traffic.framesIn++
    this.traffic.frameBytesIn += bytes.length
    this.#handlers?.frame(bytes, from)
  }

  checkCluster({ cluster, machine }: LinkOwner): boolean {
    if (cluster === this.cluster || cluster === undefined || this.cluster === undefined) return true
    this.traffic.rejected++
    const reason = `in cluster ${JSON.stringify(cluster)}, not ${JSON.stringify(this.cluster)}`
    this.#handlers?.rejected(machine.name, reason, 'cluster')
    return false
  }

  /** Accepts a connection and returns this side's end of it. */
  accept(dialler: Link): Link {
    const from = dialler.owner.machine.name
    const known = this.#links.get(from)
    // If both sides connect at the same time, they share the connection that arrives first.
    const link = known !== undefined && !known.isUp && !known.isDown ? known : new Link(this, from, this.#network)
    this.#links.set(from, link)
    link.onAccepted(dialler)
    return link
  }

  /** Called when a link has connected. */
  onLinkOpened(link: Link): void {
    this.#reconnectDelaysMs.delete(link.peer)
    this.#handlers?.linkUp(link.peer)
  }

  /** Called when a link is refused, times out or breaks. */
  onLinkFailed(link: Link, how: LinkDown, wasDialling: boolean, framesLost: number): void {
    this.traffic.dropped += framesLost
    for (const [name, aliased] of this.#linksByHostname) {
      if (aliased !== link) continue
      this.#linksByHostname.delete(name)
      if (wasDialling) this.#handlers?.linkDown(name, how)
    }
    if (this.#links.get(link.peer) !== link) return
    this.#links.delete(link.peer)
    const isPersistent = this.#persistentPeers.has(link.peer)
    if (isPersistent && !wasDialling) return void this.#dial(link.peer)
    if (isPersistent) this.#scheduleReconnect(link.peer)
    this.#handlers?.linkDown(link.peer, how)
  }

  /** Called when a link's backlog has drained. */
  drained(link: Link): void {
    this.#handlers?.drained(link.peer)
  }

  /** Lets stalled links retry. */
  onNetworkChange(): void {
    for (const link of this.#links.values()) link.onNetworkChange()
  }

  #findLink(to: string): Link | undefined {
    const link = this.#links.get(to)
    if (link !== undefined) return link
    const aliased = this.#linksByHostname.get(to)
    return aliased?.isDown === false ? aliased : undefined
  }

  /**
   * Connects to a peer's address or to a hostname. For a hostname, it picks at random among the addresses that accept
   * connections, as the real transport does. Returns undefined if all of them refuse, or if the chosen address is this
   * peer's own.
   */
  #dialAddress(address: string): Link | undefined {
    const network = this.#network
    const machines = network.behind(address)
    if (machines.length === 0) return this.#dial(address)
    const from = this.machine
    const reachable = machines.filter(
      (to) => !to.isHostDown && network.passes(from, to, 'stream') && network.passes(to, from, 'stream'),
    )
    const accepting = reachable.filter(({ socket }) => socket !== undefined)
    const to = accepting[Math.floor(network.unit() * accepting.length)]
    // Some of the addresses are unresponsive, so the attempt should time out. To simulate that, connect to the
    // unresolved hostname, which matches no machine.
    if (to === undefined && reachable.length < machines.length) return this.#dial(address)
    if (to === undefined || to === from) {
      this.#scheduleInput(() => this.#handlers?.linkDown(address, to === from ? 'unreachable' : 'refused'))
      return undefined
    }
    const link = this.#links.get(to.name) ?? this.#dial(to.name)
    this.#linksByHostname.set(address, link)
    return link
  }

  /** Runs a function after a short delay, as an I/O event of this process. */
  #scheduleInput(run: () => void, afterUs = dnsLookupUs): void {
    const event: ScheduledEvent = {
      run: () => {
        if (this.machine.epoch !== this.#epoch || this.machine.deferIfStalled('input', event)) return
        this.machine.beforeRun()
        run()
      },
    }
    this.#network.time.after(afterUs, event)
  }

  #dial(name: string): Link {
    const link = new Link(this, name, this.#network)
    this.#links.set(name, link)
    link.dial()
    return link
  }

  #scheduleReconnect(name: string): void {
    const waitMs = this.#reconnectDelaysMs.get(name) ?? initialReconnectDelayMs
    this.#reconnectDelaysMs.set(name, Math.min(waitMs * 2, maxReconnectDelayMs))
    this.#network.time.after(waitMs * 1_000, {
      run: () => {
        if (this.isClosed || !this.#persistentPeers.has(name)) this.#reconnectDelaysMs.delete(name)
        else if (!this.#links.has(name)) this.#dial(name)
      },
    })
  }

  #closeLinks(silently: boolean): void {
    this.#handlers = undefined
    const links = [...this.#links.values()]
    this.#links.clear()
    this.#linksByHostname.clear()
    this.#persistentPeers.clear()
    for (const link of links) link.close(silently)
  }
}

function concatBytes(parts: readonly Uint8Array[]): Uint8Array {
  if (parts.length === 1) return parts[0] as Uint8Array
  let length = 0
  for (const part of parts) length += part.length
  const bytes = new Uint8Array(length)
  let at = 0
  for (const part of parts) {
    // For a few bytes, a loop is faster than calling `set`.
    if (part.length > 64) bytes.set(part, at)
    else for (let i = 0; i < part.length; i++) bytes[at + i] = part[i] as number
    at += part.length
  }
  return bytes
}

function systemError(code: string, message: string): NodeJS.ErrnoException {
  return Object.assign(new Error(`${code}: ${message}`), { code })
}
