/**
 * Forwards a queue engine's change notifications between peers, so that they don't have to poll. A frame consists of
 * one type byte followed by this list:
 *
 * ```
 * job names, tokens, lock names, whether a held job was canceled
 * ```
 *
 * Frames are sent only to peers with a `wn` advertisement, which contains their engine's process ID and their listener
 * ID. A peer has none unless its queue engine needs these notifications.
 */
import { decodeValue, encodeValue, toOwnedBytes } from '../../common/codec/values.js'
import type { Notice } from '../../gossip/effects.js'
import type { LinkDown } from '../../net/transport.js'
import { systemKey } from '../../peer/names.js'
import { highWaterBytes, type PeerObserver, type PeerPort } from '../../peer/port.js'
import { mayReachWrongSocket, listenerId } from '../listener-id.js'
import type { EngineNotices, QueueNotice } from '../../queue/engine.js'
import { readAdvert } from '../routing/adverts.js'

const frameByte = 0x6e
const advertName = 'wn'
const advertKey = systemKey(advertName)
const maxFrameBytes = 64 * 1024
/**
 * `maxJobTokensPerFrame` limits the job tokens in a frame. `maxNamesPerFrame` limits the job names and the lock names
 * separately, and each name can be about 200 bytes long.
 */
const maxJobTokensPerFrame = 800
const maxNamesPerFrame = 80
/**
 * Notifications are batched for 1 ms per this many receivers. Batching limits the number of frames sent in a large
 * cluster.
 */
const receiversPerDelayMs = 4

/**
 * Sends and receives queue notifications for one peer. It outlives the queue, because frames can still arrive after the
 * queue has closed.
 */
export class QueueNotices implements PeerObserver {
  readonly frameByte = frameByte
  readonly #port: PeerPort
  /**
   * Each other peer's advertised process, by peer name. `id` is its queue engine's process ID, and `site` identifies
   * where it listens (see `listenerId`). Like `#livePeers` and `#failedPeers`, this has at most one entry per cluster
   * member.
   */
  readonly #processesByPeer = new Map<string, { readonly id: string; readonly site: string }>()
  readonly #livePeers = new Set<string>()
  /**
   * The peers that were declared dead, each with its queue engine's process ID. An entry is removed when a refused
   * connection confirms that the process has exited, or when the peer comes back or is forgotten.
   */
  readonly #failedPeers = new Map<string, string>()
  #engine: EngineNotices | undefined
  #advertisedProcessId: string | undefined
  #unsentNotices: QueueNotice[] = []
  #cancelTimer: (() => void) | undefined

  /** Connects an engine to the engines of other peers. Returns a function that disconnects it. */
  static connect(port: PeerPort, engine: EngineNotices): () => void {
    const own = port.getOrCreate(QueueNotices, () => new QueueNotices(port))
    const unlisten = engine.listen((notice) => own.#enqueueNotice(notice))
    own.#engine = engine
    own.#advertise()
    return () => {
      unlisten()
      if (own.#engine !== engine) return
      own.#flush()
      own.#engine = undefined
      own.#advertise()
    }
  }

  private constructor(port: PeerPort) {
    this.#port = port
    port.observe(this)
  }

  started(): void {
    this.#advertisedProcessId = undefined
    this.#advertise()
  }

  stopping(): void {
    this.#flush()
    this.#processesByPeer.clear()
    this.#livePeers.clear()
    this.#failedPeers.clear()
  }

  notices(batch: readonly Notice[]): void {
    for (const notice of batch) {
      if (notice.kind === 'peer:start') {
        this.#failedPeers.delete(notice.peer)
        this.#livePeers.add(notice.peer)
      } else if (notice.kind === 'peer:stop') {
        this.#livePeers.delete(notice.peer)
        if (notice.reason === 'failed') this.#probe(notice.peer)
      } else if (notice.kind === 'peer:forgotten') {
        this.#failedPeers.delete(notice.peer)
        this.#processesByPeer.delete(notice.peer)
      } else if ((notice.kind === 'set' || notice.kind === 'delete') && notice.key === advertKey) {
        const [id, site = ''] = (notice.kind === 'set' ? readAdvert(notice.value) : undefined) ?? []
        if (typeof id === 'string' && notice.peer !== this.#port.name)
          this.#processesByPeer.set(notice.peer, { id, site: typeof site === 'string' ? site : '' })
        else this.#processesByPeer.delete(notice.peer)
      }
    }
  }

  linkDown(peer: string, how: LinkDown): void {
    const id = this.#failedPeers.get(peer)
    if (id === undefined || how !== 'refused') return
    this.#failedPeers.delete(peer)
    this.#engine?.refused(id)
  }

  frame(bytes: Uint8Array, from: string): void {
    const notice = readFrame(bytes)
    if (notice === undefined) this.#port.rejected(from, 'malformed queue notice')
    else this.#engine?.receive(notice)
  }

  /**
   * Tries to connect to a peer that was declared dead, to find out whether its process has really exited. A peer is
   * also declared dead if its event loop is merely blocked.
   */
  #probe(peer: string): void {
    const found = this.#processesByPeer.get(peer)
    if (found === undefined || this.#engine === undefined || mayReachWrongSocket(this.#port, peer, found.site)) return
    this.#failedPeers.set(peer, found.id)
    this.#port.send(peer, encodeFrame([[], [], [], false]))
  }

  #enqueueNotice(notice: QueueNotice): void {
    // An earlier advertisement may have failed.
    this.#advertise()
    if (this.#processesByPeer.size === 0) return
    this.#unsentNotices.push(notice)
    const ms = Math.floor(this.#processesByPeer.size / receiversPerDelayMs)
    if (ms === 0) this.#flush()
    else this.#cancelTimer ??= this.#port.clock.after(ms, () => this.#flush())
  }

  #flush(): void {
    const port = this.#port
    const unsent = this.#unsentNotices.splice(0)
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    const services = [...new Set(unsent.flatMap((notice) => notice.services))]
    const tokens = unsent.flatMap((notice) => notice.tokens)
    const locks = [...new Set(unsent.flatMap((notice) => notice.locks))]
    const hasCancelled = unsent.some((notice) => notice.hasCancelled)
    while (services.length + tokens.length + locks.length > 0) {
      const lists = [
        services.splice(0, maxNamesPerFrame),
        tokens.splice(0, maxJobTokensPerFrame),
        locks.splice(0, maxNamesPerFrame),
      ]
      const frame = encodeFrame([...lists, hasCancelled])
      for (const peer of this.#processesByPeer.keys()) {
        // Skip a peer that is lagging. It will find the changes the next time it polls.
        if (this.#livePeers.has(peer) && port.backlog(peer) < highWaterBytes) port.send(peer, frame)
      }
    }
  }

  #advertise(): void {
    const id = this.#engine?.process
    if (id === this.#advertisedProcessId || !this.#port.isRunning) return
    try {
      const advert =
        id === undefined ? undefined : toOwnedBytes(encodeValue([id, listenerId(this.#port)], maxFrameBytes))
      if (this.#port.advertise(advertName, advert)) this.#advertisedProcessId = id
    } catch {
      // The peer's replicated state has reached its size limit. The next notification retries the advertisement.
    }
  }
}

function encodeFrame(fields: readonly unknown[]): Uint8Array[] {
  return [Uint8Array.of(frameByte), toOwnedBytes(encodeValue(fields, maxFrameBytes))]
}

/**
 * Decodes a notification frame. Returns undefined if it is malformed. Extra fields are ignored, because newer releases
 * might add some.
 */
function readFrame(bytes: Uint8Array): QueueNotice | undefined {
  const isStringArray = (list: unknown): list is string[] =>
    Array.isArray(list) && list.every((it) => typeof it === 'string')
  try {
    const [services, tokens, locks, hasCancelled] = decodeValue(bytes.subarray(1)) as unknown[]
    if (!isStringArray(services) || !isStringArray(tokens) || !isStringArray(locks)) return undefined
    return { services, tokens, locks, hasCancelled: hasCancelled === true }
  } catch {
    return undefined
  }
}
