import { StallDetector } from '../common/time/stall-detector.js'
import type { PeerPort } from '../peer/port.js'
import { maxMessageBytes } from './message.js'
import type { RemotePeer } from './remote-peer.js'

/** While this peer is joining, how long a message is buffered for peers that it hasn't discovered yet. */
const earlyMessageRetentionMs = 10_000
/** How long after a stall this peer might still discover servers that started during it. */
const catchUpMs = 1_000

/** A message that was published while the peer was joining, or catching up after a stall. */
export interface EarlyMessage {
  /** The UID of the server that sent the message. */
  readonly uid: string
  readonly group: string
  readonly parts: readonly Uint8Array[]
}

interface BufferedMessage extends EarlyMessage {
  /** When the message was published, on the peer's clock. */
  readonly at: number
  readonly bytes: number
}

/**
 * A listener for Socket.IO servers that are discovered after a request was sent. Those servers still receive the
 * request, so the requester should wait for their responses too.
 */
export interface ServerSearchListener {
  found(uid: string): void
  /** Called when no more servers will be found. */
  done(): void
}

interface ServerSearch {
  readonly listener: ServerSearchListener
  readonly group: string
  /** Live peers that will receive the request, but haven't yet sent the list of their Socket.IO servers. */
  readonly peers: Set<RemotePeer>
  /**
   * When the request was sent. Only set while the local peer is joining, because it might then discover more peers that
   * receive the request.
   */
  at: number | undefined
}

/**
 * Buffers messages and tracks requests while the Socket.IO servers on other peers are still unknown. That is the case
 * while this peer is joining, just after its process has stalled, and until each other peer has sent its server list. A
 * buffered message is only delivered to peers that were already running when it was sent.
 */
export class ServerDiscovery {
  readonly #port: PeerPort
  readonly #bufferedMessages = new Set<BufferedMessage>()
  readonly #searches = new Set<ServerSearch>()
  readonly #stallDetector: StallDetector
  /** When the last stall ended. Only set while this peer is catching up. */
  #resumedAt: number | undefined
  #cancelCatchUp: (() => void) | undefined
  #bufferedBytes = 0
  #resolveJoined: (() => void) | undefined

  constructor(port: PeerPort) {
    this.#port = port
    this.#stallDetector = new StallDetector(port.coalescer, () => this.#startCatchUp())
  }

  /**
   * Whether messages must be buffered because more peers might be discovered. Also true while this peer is stopped,
   * since it can restart.
   */
  get isJoining(): boolean {
    return !this.#port.isRunning || !this.#port.hasJoined
  }

  /** Whether the process has just stalled, so that its list of servers might be out of date. */
  get isCatchingUp(): boolean {
    void this.#stallDetector.recovery()
    return this.#resumedAt !== undefined
  }

  get hasBufferedMessages(): boolean {
    return this.#bufferedMessages.size > 0
  }

  handleStart(): void {
    this.#stallDetector.start()
    if (this.#port.hasJoined) this.finishJoin()
  }

  handleStop(): void {
    this.#stallDetector.stop()
    this.#cancelCatchUp?.()
    this.#resumedAt = undefined
    this.finishJoin()
  }

  #startCatchUp(): void {
    const { clock } = this.#port
    this.#resumedAt = clock.now()
    this.#cancelCatchUp?.()
    const cancel = (this.#cancelCatchUp = clock.after(catchUpMs, () => {
      // If another stall delayed this timer, detecting it starts a new period.
      if (!this.isCatchingUp || this.#cancelCatchUp !== cancel) return
      this.#resumedAt = undefined
      if (!this.isJoining) this.finishJoin()
    }))
  }

  bufferMessage(message: EarlyMessage): void {
    const at = this.#port.clock.now()
    const bytes = message.parts.reduce((sum, { length }) => sum + length, 0)
    this.#bufferedMessages.add({ ...message, at, bytes })
    this.#bufferedBytes += bytes
    for (const oldest of this.#bufferedMessages) {
      if (this.#bufferedBytes <= maxMessageBytes && at - oldest.at <= earlyMessageRetentionMs) break
      this.#bufferedMessages.delete(oldest)
      this.#bufferedBytes -= oldest.bytes
    }
  }

  /**
   * Resolves when this peer has finished joining or catching up, or returns undefined if no messages are buffered.
   * Supports only one waiter at a time.
   */
  waitForJoin(): Promise<void> | undefined {
    return this.#bufferedMessages.size === 0 ? undefined : new Promise((resolve) => (this.#resolveJoined = resolve))
  }

  /** Handles the discovery of a peer that has servers. Returns the buffered messages to send to it. */
  handlePeerFound(peer: RemotePeer): EarlyMessage[] {
    const startedAt = this.#port.getStartTime(peer.name)
    for (const { at, peers } of this.#searches) if (at !== undefined && startedAt <= at) peers.add(peer)
    // A peer that started after the stall didn't miss anything because of it.
    if (!this.isJoining && this.#estimateStartTime(peer) > (this.#resumedAt ?? Infinity)) return []
    const since = Math.max(startedAt, this.#port.clock.now() - earlyMessageRetentionMs)
    return [...this.#bufferedMessages].filter(({ at }) => at >= since)
  }

  /** A frame can arrive before any gossip about its sender, whose incarnation is the wall-clock time of its start. */
  #estimateStartTime({ name, incarnation }: RemotePeer): number {
    const { clock, state } = this.#port
    if (state.view.peer(name)?.incarnation === incarnation) return this.#port.getStartTime(name)
    return clock.now() - (clock.wall() - incarnation)
  }

  /**
   * Reports a peer's servers to all searches that were waiting for its server list, and stops waiting for that peer.
   * Call this when the list has arrived or the peer is gone.
   */
  stopWaitingForPeer(peer: RemotePeer): void {
    for (const search of this.#searches) {
      if (!search.peers.delete(peer)) continue
      if (peer.isAlive) for (const [uid, group] of peer.servers) if (group === search.group) search.listener.found(uid)
      this.#finishSearchIfDone(search)
    }
  }

  /**
   * Drops the buffered messages and stops waiting for new peers. Call this when the local peer has joined.
   */
  finishJoin(): void {
    this.#bufferedMessages.clear()
    this.#bufferedBytes = 0
    this.#resolveJoined?.()
    this.#resolveJoined = undefined
    for (const search of this.#searches) {
      search.at = undefined
      this.#finishSearchIfDone(search)
    }
  }

  /**
   * Searches for undiscovered servers in `group`, so that a request sent now can wait for their responses too. Returns
   * a function that cancels the search, or undefined if all servers are already known.
   */
  search(group: string, remotes: Iterable<RemotePeer>, listener: ServerSearchListener): (() => void) | undefined {
    const peers = new Set([...remotes].filter(({ isAlive, hasServerList }) => isAlive && !hasServerList))
    const { isStarting, isRunning, clock } = this.#port
    const at = isStarting || (isRunning && this.isJoining) ? clock.now() : undefined
    if (peers.size === 0 && at === undefined) return undefined
    const search = { listener, group, peers, at }
    this.#searches.add(search)
    return () => void this.#searches.delete(search)
  }

  #finishSearchIfDone(search: ServerSearch): void {
    if (search.peers.size > 0 || search.at !== undefined) return
    this.#searches.delete(search)
    search.listener.done()
  }
}
