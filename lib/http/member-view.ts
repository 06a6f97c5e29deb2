import type { Notice } from '../gossip/effects.js'
import { parseAddress } from '../net/address/address.js'
import { Diagnosis } from '../peer/diagnosis/diagnosis.js'
import type { PeerPort } from '../peer/port.js'
import type { Problem } from '../peer/health/problems.js'
import type { PeerView } from '../gossip/views.js'
import { decodeValue } from '../common/codec/values.js'

/** A peer, as the peer that serves HTTP sees it. */
export interface Member {
  /** `host:port`. */
  readonly name: string
  readonly address: string
  readonly port: number
  readonly state: PeerView['state']
  /** Whether it is the peer that answers. */
  readonly self: boolean
  readonly incarnation: number
  /** When it came up or went down, as seen from the peer that answers. Unix ms. */
  readonly since: number
  readonly metadata: unknown
  /** What it reports as wrong. Absent if it reports nothing. */
  readonly problems?: readonly Problem[]
}

/** What the gossip state does not keep about a peer. Times are unix ms. */
interface MemberRecord {
  readonly firstSeen: number
  /** When it came up or went down. */
  since: number
  isUp: boolean
  metadata: unknown
}

/** The members of the cluster, as this peer sees them, and since when. */
export class MemberView {
  readonly #port: PeerPort
  /** Bounded by the known peers. */
  readonly #records = new Map<string, MemberRecord>()
  readonly #startedAt: number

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
        default:
      }
    }
  }

  /** Whether this peer holds what its cluster held when it came, or is alone. */
  get hasJoined(): boolean {
    return this.#port.hasJoined
  }

  /** Whether it also lacks nothing. */
  get isComplete(): boolean {
    return this.#port.isComplete
  }

  /** Why this peer is running but not ready: its seeds reject it. */
  get notReadyReason(): string | undefined {
    return this.#port.state.seedRejections.notReadyReason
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

  /** The seeds that are not known as peers. */
  unknownSeeds(): string[] {
    return this.#port.state.seeds().filter((seed) => this.#port.state.view.peer(seed) === undefined)
  }

  /** When this peer discovered another one. Unix ms. */
  firstSeen(peer: string): number {
    return this.#records.get(peer)?.firstSeen ?? this.#startedAt
  }

  /** Notes that a peer came up or went down. */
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

/** Decodes metadata. Undefined if that fails, which an event of the peer reports. */
function decodeMetadata(metadata: Uint8Array): unknown {
  try {
    return metadata.length === 0 ? undefined : decodeValue(metadata)
  } catch {
    return undefined
  }
}
