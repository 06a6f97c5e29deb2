import { TelepathineError } from '../../lib/common/errors.js'
import type { BarePeer } from '../peers/bare-peer.js'
import type { Cluster } from './cluster.js'

/** Number of keys that each peer updates in turn. */
const keys = 20

/** One peer, with its updates. */
export interface Writer {
  readonly peer: BarePeer
  /** Whether it waits for `drain` after `set` has returned false. Others continue until `set` throws. */
  readonly isPatient: boolean
  /** Virtual time of each accepted update, milliseconds. */
  readonly setAtMs: number[]
  /** Number of its updates that each other peer has, by index. */
  readonly known: number[]
  /** Accepted updates for which `set` returned false. */
  slowed: number
  /** Updates refused with `ERR_OVERLOAD`. */
  refused: number
  isWaiting: boolean
}

/** Lets all peers update keys as fast as possible. */
export class Flood {
  readonly writers: readonly Writer[]
  readonly #cluster: Cluster
  readonly #everyMs: number
  readonly #valueBytes: number
  readonly #untilMs: number
  readonly #updatesEach: number
  #receivedBytes = 0
  #newBytes = 0

  constructor(cluster: Cluster, settings: { everyMs: number; valueBytes: number; untilMs: number; updates: number }) {
    this.#cluster = cluster
    this.#everyMs = settings.everyMs
    this.#valueBytes = settings.valueBytes
    this.#untilMs = settings.untilMs
    this.#updatesEach = settings.updates
    this.writers = cluster.peers.map((peer) => ({
      peer,
      isPatient: peer.index % 4 !== 3,
      setAtMs: [],
      known: [],
      slowed: 0,
      refused: 0,
      isWaiting: false,
    }))
    const byName = new Map(this.writers.map((writer) => [writer.peer.name, writer]))
    cluster.onNotice = (observer, notice) => {
      if (notice.kind === 'drain') (this.writers[observer.index] as Writer).isWaiting = false
      const writer = notice.kind === 'set' ? byName.get(notice.peer) : undefined
      if (notice.kind !== 'set' || writer === undefined) return
      writer.known[observer.index] = numberOf(notice.value)
      if (writer.peer !== observer) this.#newBytes += notice.value.length
    }
    cluster.world.onDelivery = (_, bytes) => (this.#receivedBytes += bytes.length)
    for (const writer of this.writers) this.#next(writer)
  }

  /** Bytes of all received messages, for each byte of a value that was new to its receiver; 0 before the first. */
  get movedPerNewByte(): number {
    return this.#newBytes === 0 ? 0 : this.#receivedBytes / this.#newBytes
  }

  /** For each ordered pair of peers, the age of the oldest missing update, milliseconds; 0: none is missing. */
  staleness(): number[] {
    const { nowMs, peers } = this.#cluster
    return this.writers.flatMap(({ peer, setAtMs, known }) =>
      peers.flatMap(({ index }) => (index === peer.index ? [] : [nowMs - (setAtMs[known[index] ?? 0] ?? nowMs)])),
    )
  }

  #next(writer: Writer): void {
    this.#cluster.world.time.after(this.#everyMs * 1_000 * this.#cluster.random.unit() * 2, {
      run: () => {
        if (this.#cluster.nowMs >= this.#untilMs || writer.setAtMs.length >= this.#updatesEach) return
        if (!writer.isWaiting) this.#set(writer)
        this.#next(writer)
      },
    })
  }

  #set(writer: Writer): void {
    const number = writer.setAtMs.length + 1
    const value = new Uint8Array(this.#valueBytes)
    new DataView(value.buffer).setUint32(0, number)
    try {
      if (!writer.peer.set(`key ${number % keys}`, value)) {
        writer.slowed++
        writer.isWaiting = writer.isPatient
      }
    } catch (error) {
      if (!(error instanceof TelepathineError) || error.code !== 'ERR_OVERLOAD') throw error
      writer.refused++
      return
    }
    writer.setAtMs.push(this.#cluster.nowMs)
  }
}

function numberOf(value: Uint8Array): number {
  return new DataView(value.buffer, value.byteOffset).getUint32(0)
}
