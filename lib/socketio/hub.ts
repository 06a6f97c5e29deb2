import { type Clock, delayMsMax } from '../common/time/clock.js'
import type { Notice } from '../gossip/effects.js'
import type { LinkDown } from '../net/transport.js'
import { systemName, userKey } from '../peer/names.js'
import type { PeerObserver, PeerPort } from '../peer/port.js'
import { Discovery, type Searcher } from './discovery.js'
import { magic, partHeadBytes, readHead, toParts, version } from './frame.js'
import { decodeMessage, encodeMessage, Kind } from './message.js'
import { type Importance, RemotePeer } from './remote-peer.js'
import type { StopRegistry } from '../peer/stop-registry.js'

/** Name of the advert of a peer with Socket.IO servers. Its value is the version of their frames. */
const advertName = 'io'
/** How long messages are kept for a peer that failed, in case it only stood still. */
const holdMs = 30_000
/** How long a server that closes waits for the others to acknowledge its packets. */
const closeMs = 10_000
/** How long after its arrival a peer may have servers that are still unknown here. */
const newcomerMs = 1_000
const acknowledgeMs = 50
const checkMs = 1_000

/** A Socket.IO server in one namespace, as the hub sees it. */
export interface LocalServer {
  readonly uid: string
  /** The servers of a group exchange messages. It is the Socket.IO cluster, a NUL, and the namespace. */
  readonly group: string
  /** Another server of the group sent something to all. The receiver may change it. */
  receive(from: string, content: unknown): void
  /** Another server responds to this one. */
  receiveResponse(from: string, content: unknown): void
  /** Another server of the group has closed, or its peer has stopped or failed. */
  lost(uid: string): void
  /** Another server of the group is known from now on, or again after a failure or after dropped messages. */
  met?(uid: string): void
  /** The peer runs again after a stop that left servers of the group behind. Their packets since then are lost. */
  rejoined?(): void
  /** The peer is about to stop, and waits for the result. */
  handOver?(): Promise<void> | undefined
}

interface Group {
  readonly cluster: string
  readonly local: Set<LocalServer>
  /** The uids of the servers at each other peer. */
  readonly remote: Map<RemotePeer, Set<string>>
}

/**
 * Connects the Socket.IO servers of one peer with those of others. Each peer advertises that it has servers, and sends
 * the list of them and all further messages over its connections to those peers alone.
 */
export class AdapterHub implements PeerObserver {
  readonly frameByte = magic
  readonly #port: PeerPort
  readonly #discovery: Discovery
  readonly #local = new Map<string, LocalServer>()
  readonly #groups = new Map<string, Group>()
  /** Bounded by the known peers. */
  readonly #remotes = new Map<string, RemotePeer>()
  /** Peers with new messages of this turn. */
  readonly #unflushed = new Set<RemotePeer>()
  /** While the peer is stopped: the groups that had servers at other live peers. */
  readonly #leftGroups = new Set<string>()
  /** Number of the first part for a new peer. It may be one that was forgotten here, and remembers the numbers. */
  #firstNumber = 1
  #startedAt = -Infinity
  /** The peer that became alive last. */
  #newcomer = { name: '', at: -Infinity }
  #isAdvertised = false
  #isStopped = false
  /** Whether a stop waits for acknowledgements. */
  #isStopWaiting = false
  /** Packets that were emitted after the last flush, while other servers were running. */
  #latePackets = 0
  #cancelAcknowledge: (() => void) | undefined
  #cancelCheck: (() => void) | undefined

  /** Returns the hub of a peer. It outlives its last server, so that no message arrives twice. */
  static of(port: PeerPort): AdapterHub {
    return port.own(AdapterHub, () => new AdapterHub(port))
  }

  private constructor(port: PeerPort) {
    this.#port = port
    this.#discovery = new Discovery(port)
    port.observe(this)
    port.stops.add({ flush: () => this.#handOverAndDeliver() })
  }

  get stops(): StopRegistry {
    return this.#port.stops
  }

  get clock(): Clock {
    return this.#port.clock
  }

  /** Whether the peer has run, and does not run now. */
  get isStopped(): boolean {
    return this.#isStopped
  }

  /** When the peer last started, by its clock; -Infinity if this hub has seen no start. */
  get startedAt(): number {
    return this.#startedAt
  }

  /** Whether a live peer has just arrived, so that its servers may still be unknown. */
  get hasNewcomer(): boolean {
    const { name, at } = this.#newcomer
    const { isRunning, state } = this.#port
    return isRunning && this.clock.now() - at < newcomerMs && state.view.peer(name)?.state === 'alive'
  }

  open(server: LocalServer): void {
    this.#local.set(server.uid, server)
    this.#group(server.group).local.add(server)
    this.#postToAll([Kind.opened, server.uid, server.group])
    for (const uid of this.listed(server)) server.met?.(uid)
  }

  close(server: LocalServer): void {
    if (!this.#local.delete(server.uid)) return
    const { local } = this.#group(server.group)
    local.delete(server)
    for (const other of local) other.lost(server.uid)
    this.#removeIfEmpty(server.group)
    this.#postToAll([Kind.closed, server.uid])
  }

  /** Resolves when the live peers have acknowledged the packets so far, after `ms` at most. */
  async delivered(ms = closeMs): Promise<void> {
    await Promise.all([...this.#remotes.values()].map((peer) => peer.delivered(ms)))
  }

  /** The uids of the other live servers of the group. */
  others({ uid: own, group }: LocalServer): string[] {
    const { local, remote } = this.#groups.get(group) ?? noGroup
    const uids = [...local].flatMap(({ uid }) => (uid === own ? [] : [uid]))
    for (const [{ isAlive }, servers] of remote) if (isAlive) uids.push(...servers)
    return uids
  }

  /** Like {@link AdapterHub.others}, with the servers of failed peers. */
  listed({ uid: own, group }: LocalServer): string[] {
    const { local, remote } = this.#groups.get(group) ?? noGroup
    const uids = [...local].flatMap(({ uid }) => (uid === own ? [] : [uid]))
    for (const servers of remote.values()) uids.push(...servers)
    return uids
  }

  /** Whether the peer is stopped, and has left servers of the group behind. */
  hasLeft({ group }: LocalServer): boolean {
    return this.#leftGroups.has(group)
  }

  /** Reports the servers that get a message of this turn, but are not among the {@link AdapterHub.others} yet. */
  search({ group }: LocalServer, searcher: Searcher): (() => void) | undefined {
    return this.#discovery.search(group, this.#remotes.values(), searcher)
  }

  /** Reports that a server has missed packets, and has disconnected clients so that they notice the gap. */
  reportGap(clients: number): void {
    this.#port.reporter.report({
      code: 'ERR_PEER_LOST',
      subject: 'Socket.IO gap',
      cause: `a Socket.IO server missed packets from another server, and disconnected ${clients} clients`,
      remedy: 'look for a peer that was partitioned, stalled or crashed',
      lost: 'packets',
    })
  }

  isClosed({ uid }: LocalServer): boolean {
    return !this.#local.has(uid)
  }

  /** Whether no other server can respond to this one. */
  isAlone(server: LocalServer): boolean {
    if (this.isClosed(server)) return true
    return this.#isStopped && !this.#port.isStarting ? this.others(server).length === 0 : !this.hasReceivers(server)
  }

  /** Whether another server can get a message of this one. */
  hasReceivers(server: LocalServer): boolean {
    const { cluster, local } = this.#groups.get(server.group) ?? newGroup(server.group)
    for (const peer of this.#remotes.values()) if (peer.isIn(cluster)) return true
    return local.size > (local.has(server) ? 1 : 0) || this.#discovery.isJoining
  }

  /**
   * Sends a message to all other servers of the group, also to those that failed a moment ago or are not known yet.
   * The sender may be closed.
   *
   * @param isVolatile whether a peer that cannot take it at once does without
   * @param isOptional whether the message is addressed only to the sender's own clients, so nobody would miss it
   * @throws as {@link encodeMessage}
   */
  publish(server: LocalServer, content: unknown, isVolatile = false, isOptional = false): void {
    if (!this.hasReceivers(server)) return
    const { cluster, local } = this.#groups.get(server.group) ?? newGroup(server.group)
    const message = encodeMessage([Kind.message, server.uid, content])
    const parts = toParts(message)
    const importance = isVolatile || isOptional ? 'optional' : 'packet'
    if (importance === 'packet' && this.hasLeft(server)) this.#latePackets++
    for (const other of local) if (other !== server) this.#loopBack(message, other)
    for (const peer of this.#remotes.values()) {
      if (peer.isIn(cluster) && (!isVolatile || peer.isReady)) this.#postFrom(server, peer, parts, importance)
    }
    if (!isVolatile && this.#discovery.isJoining) this.#discovery.keep({ uid: server.uid, group: server.group, parts })
  }

  /** Sends a response to one other server. @throws as {@link encodeMessage} */
  respond(server: LocalServer, to: string, content: unknown, importance?: Importance): void {
    const message = encodeMessage([Kind.response, server.uid, content, to])
    const local = this.#local.get(to)
    if (local !== undefined) return this.#loopBack(message, local)
    for (const peer of this.#remotes.values()) if (peer.servers.has(to)) this.#post(peer, toParts(message), importance)
  }

  // ---- events of the peer

  started(): void {
    this.#startedAt = this.clock.now()
    this.#isAdvertised = this.#isStopWaiting = this.#isStopped = false
    for (const server of this.#local.values()) if (this.hasLeft(server)) server.rejoined?.()
    this.#leftGroups.clear()
    this.#latePackets = 0
    this.#discovery.started()
    this.#check()
  }

  #handOverAndDeliver(): Promise<void> | undefined {
    // Packets that are kept for a restart must not delay a repeated `stop()`.
    if (this.#isStopped && !this.#port.isStarting) return undefined
    const steps = [...this.#local.values()].map((server) => server.handOver?.())
    const first = [...steps, this.#discovery.joined()].filter((step) => step !== undefined)
    const isPending = [...this.#remotes.values()].some((peer) => peer.isAwaited)
    if (first.length === 0 && !isPending) return undefined
    this.#isStopWaiting = true
    return Promise.all(first)
      .then(() => this.delivered(delayMsMax))
      .then(() => void (this.#isStopWaiting = false))
  }

  startCancelled(): void {
    if (!this.#discovery.hasMessages) return
    this.#port.reporter.report({
      code: 'ERR_STOPPED',
      subject: 'Socket.IO start',
      cause: 'this peer was stopped while starting, so its Socket.IO packets reached no other peer',
      remedy: 'await ready() before stop()',
      lost: 'packets',
    })
  }

  stopping(): void {
    for (const peer of this.#remotes.values()) {
      if (peer.isAlive) for (const group of peer.servers.values()) this.#leftGroups.add(group)
      if (peer.flushLast() && !(this.#isStopWaiting && peer.hasPackets)) continue
      const remedy = peer.isAlive ? 'raise the timeoutMS option of stop()' : 'that peer is not responding'
      const cause = `Socket.IO servers at ${peer.name} may be missing the last packets from this stopped peer`
      this.#port.reporter.report({ code: 'ERR_STOPPED', subject: peer.name, cause, remedy, lost: 'packets' })
    }
    this.#cancelAcknowledge?.()
    this.#cancelCheck?.()
    this.#cancelAcknowledge = this.#cancelCheck = undefined
    for (const peer of this.#remotes.values()) this.#forget(peer)
    this.#discovery.end()
    this.#isStopped = true
  }

  stopped(): void {
    const count = this.#latePackets
    this.#latePackets = 0
    // A restart still delivers them.
    if (this.#port.isStarting) return
    this.#port.reporter.report({
      code: 'ERR_STOPPED',
      subject: 'Socket.IO stop',
      cause:
        "Socket.IO packets that were emitted while this peer was leaving the cluster haven't reached other servers",
      remedy: 'clear any timers that emit, and either pass grace to stop() or await io.close() first',
      lost: 'packets',
      count,
    })
  }

  notices(batch: readonly Notice[]): void {
    for (const notice of batch) {
      if (notice.kind === 'joined') this.#discovery.end()
      if (notice.kind === 'peer:start') this.#newcomer = { name: notice.peer, at: this.clock.now() }
      if (notice.kind === 'set') {
        if (userKey(notice.key) === undefined && systemName(notice.key) === advertName) this.#greet(notice.peer)
        continue
      }
      const peer = 'peer' in notice ? this.#remotes.get(notice.peer) : undefined
      if (peer === undefined) continue
      if (notice.kind === 'peer:new') {
        // The old incarnation is forgotten. If the new incarnation has servers, its advert adds the peer again.
        if (notice.incarnation > peer.incarnation) this.#forget(peer)
      } else if (notice.kind === 'peer:start') this.#returned(peer)
      else if (notice.kind === 'peer:stop') this.#stopped(peer, notice.reason === 'left')
      else if (notice.kind === 'peer:forgotten') this.#forget(peer)
    }
  }

  linkUp(name: string): void {
    this.#remotes.get(name)?.resend()
  }

  /** A new connection repairs what the last one lost, or shows that the process is gone. */
  linkDown(name: string, how: LinkDown): void {
    if (how === 'closed') this.#remotes.get(name)?.resend()
  }

  drained(name: string): void {
    this.#remotes.get(name)?.drained()
  }

  frame(bytes: Uint8Array, from: string): void {
    // while the peer stops, frames still arrive
    if (!this.#port.isRunning) return
    const frame = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length)
    const head = readHead(frame)
    if (head === undefined) return this.#port.rejected(from, 'not a frame of the Socket.IO adapter', 'protocol')
    const peer = this.#greet(from, head.sender)
    this.#renew(peer, head.sender)
    // Ignores a frame from or for an earlier incarnation.
    if (head.sender !== peer.incarnation || (head.receiver !== 0 && head.receiver !== this.#port.incarnation)) return
    peer.acknowledged(head, frame)
    this.#startIfClosed(peer)
    if (!peer.receive(head, frame)) this.#port.rejected(from, 'malformed Socket.IO adapter frame')
    this.#cancelAcknowledge ??= this.#port.clock.after(acknowledgeMs, () => {
      this.#cancelAcknowledge = undefined
      for (const each of this.#remotes.values()) each.acknowledge()
    })
  }

  // ---- other peers

  /**
   * Returns a peer with Socket.IO servers. The first time, it gets the list of ours.
   *
   * @param sender its incarnation by a frame, which can arrive before the gossip
   */
  #greet(name: string, sender = 0): RemotePeer {
    let peer = this.#remotes.get(name)
    if (peer !== undefined) return peer
    peer = new RemotePeer(name, this.#port, this.#firstNumber, (message) => this.#receive(peer!, message))
    this.#remotes.set(name, peer)
    const { incarnation = 0, state } = this.#port.state.view.peer(name) ?? {}
    peer.incarnation = Math.max(incarnation, sender)
    peer.isAlive = state === 'alive' || state === 'suspect'
    peer.failedAt = this.#port.clock.now()
    this.#startIfClosed(peer)
    if (peer.isAlive || sender > 0) {
      for (const message of this.#discovery.found(peer)) this.#postFrom(message, peer, message.parts)
    }
    return peer
  }

  #startIfClosed(peer: RemotePeer): void {
    if (peer.isOpen) return
    // the last frames of a peer can arrive behind its leave message
    const standing = this.#port.state.view.peer(peer.name)
    if (standing?.state === 'left' && standing.incarnation >= peer.incarnation) return
    peer.start(encodeMessage([Kind.servers, [...this.#local.values()].map(({ uid, group }) => [uid, group])]))
    this.#schedule(peer)
  }

  #renew(peer: RemotePeer, incarnation: number): void {
    if (incarnation <= peer.incarnation) return
    this.#removeServers(peer)
    peer.renew(incarnation)
    this.#discovery.settled(peer)
    this.#startIfClosed(peer)
  }

  #returned(peer: RemotePeer): void {
    peer.isAlive = true
    this.#startIfClosed(peer)
    peer.resend()
    for (const [uid, group] of peer.servers) for (const server of this.#group(group).local) server.met?.(uid)
  }

  #stopped(peer: RemotePeer, hasLeft: boolean): void {
    peer.stopped()
    this.#discovery.settled(peer)
    if (hasLeft) peer.close()
    for (const [uid, group] of peer.servers) this.#lost(uid, group)
  }

  #forget(peer: RemotePeer): void {
    this.#firstNumber = Math.max(this.#firstNumber, peer.nextNumber)
    peer.isAlive = false
    peer.close()
    this.#removeServers(peer)
    this.#discovery.settled(peer)
    this.#remotes.delete(peer.name)
    this.#unflushed.delete(peer)
  }

  #receive(peer: RemotePeer, message: Buffer): void {
    const [kind, uid, third, to] = decodeMessage(message) ?? []
    if (kind === Kind.servers && Array.isArray(uid)) {
      this.#removeServers(peer)
      for (const pair of uid as unknown[]) if (Array.isArray(pair)) this.#addServer(peer, pair[0], pair[1])
      peer.isListed = true
      this.#discovery.settled(peer)
    } else if (typeof uid !== 'string') {
      this.#port.rejected(peer.name, 'malformed Socket.IO adapter message')
    } else if (kind === Kind.message) {
      const [first, ...others] = this.#groups.get(peer.servers.get(uid) ?? '')?.local ?? []
      first?.receive(uid, third)
      for (const server of others) server.receive(uid, decodeMessage(message)?.[2])
    } else if (kind === Kind.response) {
      this.#local.get(to as string)?.receiveResponse(uid, third)
    } else if (kind === Kind.opened) {
      this.#addServer(peer, uid, third)
    } else if (kind === Kind.closed) {
      this.#removeServer(peer, uid)
    }
  }

  #addServer(peer: RemotePeer, uid: unknown, group: unknown): void {
    if (typeof uid !== 'string' || typeof group !== 'string' || peer.servers.has(uid)) return
    peer.servers.set(uid, group)
    const { cluster, local, remote } = this.#group(group)
    peer.clusters.set(cluster, (peer.clusters.get(cluster) ?? 0) + 1)
    remote.set(peer, (remote.get(peer) ?? new Set()).add(uid))
    for (const server of local) server.met?.(uid)
  }

  #removeServers(peer: RemotePeer): void {
    for (const uid of peer.servers.keys()) this.#removeServer(peer, uid)
  }

  #removeServer(peer: RemotePeer, uid: string): void {
    const name = peer.servers.get(uid)
    if (name === undefined) return
    peer.servers.delete(uid)
    const { cluster, remote } = this.#group(name)
    const left = (peer.clusters.get(cluster) ?? 0) - 1
    if (left > 0) peer.clusters.set(cluster, left)
    else peer.clusters.delete(cluster)
    remote.get(peer)?.delete(uid)
    if (remote.get(peer)?.size === 0) remote.delete(peer)
    this.#lost(uid, name)
    this.#removeIfEmpty(name)
  }

  #lost(uid: string, group: string): void {
    for (const server of this.#groups.get(group)?.local ?? []) server.lost(uid)
  }

  #group(name: string): Group {
    let group = this.#groups.get(name)
    if (group === undefined) this.#groups.set(name, (group = newGroup(name)))
    return group
  }

  #removeIfEmpty(name: string): void {
    const group = this.#groups.get(name)
    if (group?.local.size === 0 && group.remote.size === 0) this.#groups.delete(name)
  }

  // ---- sending

  #loopBack(message: Uint8Array, to: LocalServer): void {
    queueMicrotask(() => {
      if (!this.#local.has(to.uid)) return
      const [kind, from, content] = decodeMessage(message.subarray(partHeadBytes)) as [number, string, unknown]
      if (kind === Kind.response) to.receiveResponse(from, content)
      else to.receive(from, content)
    })
  }

  #postToAll(fields: readonly unknown[]): void {
    const parts = toParts(encodeMessage(fields))
    for (const peer of this.#remotes.values()) this.#post(peer, parts, 'control')
    this.#check()
  }

  /** A peer takes messages only from listed servers. So a closed server is listed again until the next flush. */
  #postFrom(
    { uid, group }: Pick<LocalServer, 'uid' | 'group'>,
    peer: RemotePeer,
    parts: readonly Uint8Array[],
    importance?: Importance,
  ): void {
    if (!this.#local.has(uid) && !peer.relisted.has(uid)) {
      peer.relisted.add(uid)
      this.#post(peer, toParts(encodeMessage([Kind.opened, uid, group])), 'control')
    }
    this.#post(peer, parts, importance)
  }

  #post(peer: RemotePeer, parts: readonly Uint8Array[], importance?: Importance): void {
    if (!peer.add(parts, importance)) {
      this.#port.reporter.report({
        code: 'ERR_OVERLOAD',
        subject: peer.name,
        cause: `Socket.IO servers at ${peer.name} are too slow: messages to them were dropped`,
        remedy: 'send less, or look for a stall on that peer',
        lost: 'packets',
      })
      peer.close()
      this.#startIfClosed(peer)
    }
    this.#schedule(peer)
  }

  #schedule(peer: RemotePeer): void {
    if (this.#unflushed.size === 0) queueMicrotask(() => this.#flush())
    this.#unflushed.add(peer)
  }

  #flush(): void {
    const unflushed = [...this.#unflushed]
    for (const peer of unflushed) {
      for (const uid of peer.relisted) this.#post(peer, toParts(encodeMessage([Kind.closed, uid])), 'control')
      peer.relisted.clear()
    }
    this.#unflushed.clear()
    for (const peer of unflushed) peer.flush()
    this.#scheduleCheck()
  }

  #scheduleCheck(): void {
    this.#cancelCheck ??= this.#port.clock.after(checkMs, () => {
      this.#cancelCheck = undefined
      this.#check()
    })
  }

  /** Advertises the servers, sends again what was lost, and drops what is kept for a peer that does not return. */
  #check(): void {
    if (!this.#port.isRunning) return
    const isHidden = !this.#isAdvertised && this.#local.size > 0
    if (isHidden) this.#port.publishStart()
    if (isHidden) this.#isAdvertised = this.#port.advertise(advertName, Uint8Array.of(version))
    let isAnyLeft = isHidden && !this.#isAdvertised
    for (const peer of this.#remotes.values()) {
      if (!peer.isAlive && this.#port.clock.now() - peer.failedAt > holdMs) {
        peer.close()
        if (this.#port.state.view.peer(peer.name) === undefined) this.#forget(peer)
      }
      if (peer.check()) isAnyLeft = true
    }
    if (isAnyLeft) this.#scheduleCheck()
  }
}

function newGroup(name: string): Group {
  const [cluster = ''] = name.split('\0', 1)
  return { cluster, local: new Set(), remote: new Map() }
}

const noGroup = newGroup('')
