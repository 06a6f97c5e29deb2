import type { PeerPort } from '../peer/port.js'
import { maxMessageBytes } from './message.js'
import type { RemotePeer } from './remote-peer.js'

/** How long a message is kept for peers that the join has yet to find. */
const retentionMs = 10_000

/** A message that was published while the peer joined. */
export interface EarlyMessage {
  /** The server that sent it. */
  readonly uid: string
  readonly group: string
  readonly parts: readonly Uint8Array[]
}

interface BufferedMessage extends EarlyMessage {
  /** When the message was published, on the peer's clock. */
  readonly at: number
  readonly bytes: number
}

/** Learns of the servers that get a request although they were unknown when it was sent. */
export interface SearchListener {
  found(uid: string): void
  /** No further server follows. */
  done(): void
}

interface ServerSearch {
  readonly listener: SearchListener
  readonly group: string
  /** Live peers that get the request and have not listed their servers. */
  readonly peers: Set<RemotePeer>
  /** Time of the request, if the join may find further peers. */
  at: number | undefined
}

/**
 * Covers the time in which the servers of other peers are unknown: while this peer joins, and until each of the others
 * has sent its list. A peer that started after a message does not get it.
 */
export class ServerDiscovery {
  readonly #port: PeerPort
  readonly #messages = new Set<BufferedMessage>()
  readonly #searches = new Set<ServerSearch>()
  #bytes = 0
  #resolveJoined: (() => void) | undefined

  constructor(port: PeerPort) {
    this.#port = port
  }

  /** Whether messages must be kept, because further peers may be found. A stopped peer may start again. */
  get isJoining(): boolean {
    return !this.#port.isRunning || !this.#port.hasJoined
  }

  get hasMessages(): boolean {
    return this.#messages.size > 0
  }

  handleStart(): void {
    if (this.#port.hasJoined) this.finishJoin()
  }

  bufferMessage(message: EarlyMessage): void {
    const at = this.#port.clock.now()
    const bytes = message.parts.reduce((sum, { length }) => sum + length, 0)
    this.#messages.add({ ...message, at, bytes })
    this.#bytes += bytes
    for (const oldest of this.#messages) {
      if (this.#bytes <= maxMessageBytes && at - oldest.at <= retentionMs) break
      this.#messages.delete(oldest)
      this.#bytes -= oldest.bytes
    }
  }

  /** If messages are kept: resolves at the end of the join. There is one wait at most. */
  waitForJoin(): Promise<void> | undefined {
    return this.#messages.size === 0 ? undefined : new Promise((resolve) => (this.#resolveJoined = resolve))
  }

  /** A peer with servers was found. Returns the messages for it. */
  handlePeerFound(peer: RemotePeer): EarlyMessage[] {
    const startedAt = this.#port.startOf(peer.name)
    for (const { at, peers } of this.#searches) if (at !== undefined && startedAt <= at) peers.add(peer)
    const since = Math.max(startedAt, this.#port.clock.now() - retentionMs)
    return [...this.#messages].filter(({ at }) => at >= since)
  }

  /** A peer has listed its servers, or is gone. */
  handlePeerSettled(peer: RemotePeer): void {
    for (const search of this.#searches) {
      if (!search.peers.delete(peer)) continue
      if (peer.isAlive) for (const [uid, group] of peer.servers) if (group === search.group) search.listener.found(uid)
      this.#endIfDone(search)
    }
  }

  /** The peer has joined, or stops. */
  finishJoin(): void {
    this.#messages.clear()
    this.#bytes = 0
    this.#resolveJoined?.()
    this.#resolveJoined = undefined
    for (const search of this.#searches) {
      search.at = undefined
      this.#endIfDone(search)
    }
  }

  /** Begins a search, and returns a function that cancels it. Returns undefined if all servers are known. */
  search(group: string, remotes: Iterable<RemotePeer>, listener: SearchListener): (() => void) | undefined {
    const peers = new Set([...remotes].filter(({ isAlive, hasServerList }) => isAlive && !hasServerList))
    const { isStarting, isRunning, clock } = this.#port
    const at = isStarting || (isRunning && this.isJoining) ? clock.now() : undefined
    if (peers.size === 0 && at === undefined) return undefined
    const search = { listener, group, peers, at }
    this.#searches.add(search)
    return () => void this.#searches.delete(search)
  }

  #endIfDone(search: ServerSearch): void {
    if (search.peers.size > 0 || search.at !== undefined) return
    this.#searches.delete(search)
    search.listener.done()
  }
}
