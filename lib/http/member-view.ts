import { deferred } from '../common/async/wait.js'
import type { Notice } from '../gossip/effects.js'
import { parseAddress } from '../net/address/address.js'
import { Diagnosis } from '../peer/diagnosis/diagnosis.js'
import type { PeerPort } from '../peer/port.js'
import type { Problem } from '../peer/health/problems.js'
import { explainNotReady, type NotReady } from '../peer/health/readiness.js'
import type { PeerView } from '../gossip/views.js'
import { decodeValue } from '../common/codec/values.js'

/** A cluster member, as seen by the peer that serves the HTTP request. */
export interface Member {
  /** The peer's name, `host:port`. */
  readonly name: string
  readonly address: string
  readonly port: number
  readonly state: PeerView['state']
  /** Whether this member is the peer that serves the request. */
  readonly self: boolean
  readonly incarnation: number
  /** When the member came up or went down, as seen by the serving peer. Unix time in ms. */
  readonly since: number
  readonly metadata: unknown
  /** The problems that the member reports. Absent if there are none. */
  readonly problems?: readonly Problem[]
}

/** Details about a peer that the gossip state doesn't keep. Times are Unix time in ms. */
interface MemberRecord {
  readonly firstSeen: number
  /** When the peer last came up or went down. */
  since: number
  isUp: boolean
  metadata: unknown
}

/** Tracks the cluster's members as this peer sees them, including when each one came up or went down. */
export class MemberView {
  readonly #port: PeerPort
  /** One record per known peer. */
  readonly #records = new Map<string, MemberRecord>()
  readonly #startedAt: number
  #joined = deferred()

  constructor(port: PeerPort) {
    this.#port = port
    this.#startedAt = port.clock.wall()
  }

  notices(batch: readonly Notice[]): void {
    for (const notice of batch) {
      switch (notice.kind) {
        case 'peer:new':
          this.#recordTransition(notice.peer, 'up').metadata = decodeMetadata(notice.metadata)
          break
        case 'peer:start':
          if (this.#records.get(notice.peer)?.isUp !== true) this.#recordTransition(notice.peer, 'up')
          break
        case 'peer:stop':
          this.#recordTransition(notice.peer, 'down')
          break
        case 'peer:forgotten':
          this.#records.delete(notice.peer)
          break
        case 'joined':
          this.#joined.resolve()
          this.#joined = deferred()
          break
        default:
      }
    }
  }

  stopping(): void {
    this.#joined.resolve()
  }

  /** Resolves when `PeerPort.hasJoined` becomes true or the peer stops. Undefined if it is already true. */
  get joining(): Promise<void> | undefined {
    return this.#port.hasJoined ? undefined : this.#joined.promise
  }

  /** Why this peer isn't ready, or undefined if it is. */
  get notReady(): NotReady | undefined {
    return explainNotReady(this.#port.state)
  }

  /** This peer and all known peers, sorted by address and port. */
  all(): Member[] {
    const { name, state } = this.#port
    const others = this.#port.state.view.peers('all').flatMap((peer) => {
      const { since = this.#startedAt, metadata } = this.#records.get(peer) ?? {}
      return this.#toMember(peer, since, metadata)
    })
    const all = [...this.#toMember(name, this.#startedAt, state.metadata, { self: true }), ...others]
    return all.sort((a, b) => (a.address === b.address ? a.port - b.port : a.address < b.address ? -1 : 1))
  }

  /** Returns the seeds that are not known members. */
  unknownSeeds(): string[] {
    return this.#port.state.seeds().filter((seed) => this.#port.state.view.peer(seed) === undefined)
  }

  /** Returns when this peer discovered the given peer, as Unix time in ms. */
  firstSeen(peer: string): number {
    return this.#records.get(peer)?.firstSeen ?? this.#startedAt
  }

  /** Records that a peer came up or went down. */
  #recordTransition(peer: string, change: 'up' | 'down'): MemberRecord {
    const [now, isUp] = [this.#port.clock.wall(), change === 'up']
    const record = this.#records.get(peer) ?? { firstSeen: now, since: now, isUp, metadata: undefined }
    this.#records.set(peer, record)
    return Object.assign(record, { since: now, isUp })
  }

  #toMember(name: string, since: number, metadata: unknown, { self = false } = {}): Member[] {
    const peerView = this.#port.state.view.peer(name)
    if (!peerView) return []
    const { host: address, port } = parseAddress(name)
    const { state, incarnation } = peerView
    const problems = this.#port.getInstance(Diagnosis)?.problemsOf(name) ?? []
    const member = { name, address, port, state, self, incarnation, since, metadata }
    return [problems.length === 0 ? member : { ...member, problems }]
  }
}

/**
 * Decodes a peer's metadata. Returns undefined if it is empty or invalid. Decoding errors are ignored here, because the
 * local peer already reports them as events.
 */
function decodeMetadata(metadata: Uint8Array): unknown {
  try {
    return metadata.length === 0 ? undefined : decodeValue(metadata)
  } catch {
    return undefined
  }
}
