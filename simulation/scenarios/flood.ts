import { TelepathineError } from '../../lib/common/errors.js'
import type { BarePeer } from '../peers/bare-peer.js'
import type { Cluster } from './cluster.js'

/** Number of keys that each peer updates, in round-robin order. */
const keysPerPeer = 20

/** A peer and the statistics of its updates. */
export interface FloodWriter {
  readonly peer: BarePeer
  /**
   * Whether the peer waits for the `drain` event after `set` returns false. If not, it keeps calling `set`, even after
   * `set` has thrown.
   */
  readonly waitsForDrain: boolean
  /** The time of each accepted update, in virtual milliseconds. */
  readonly setAtMs: number[]
  /** The sequence number of the latest update that each other peer has received from this peer, by peer index. */
  readonly receivedCounts: number[]
  /** Number of accepted updates for which `set` returned false. */
  slowed: number
  /** Number of updates that were rejected with `ERR_OVERLOAD`. */
  rejected: number
  isWaiting: boolean
}

/** Overloads a cluster by making every peer update its keys repeatedly, on average once every `everyMs`. */
export class Flood {
  readonly writers: readonly FloodWriter[]
  readonly #cluster: Cluster
  readonly #meanIntervalMs: number
  readonly #valueBytes: number
  readonly #untilMs: number
  readonly #maxUpdatesPerPeer: number
  #receivedBytes = 0
  #usefulBytes = 0

  constructor(cluster: Cluster, settings: { everyMs: number; valueBytes: number; untilMs: number; updates: number }) {
    this.#cluster = cluster
    this.#meanIntervalMs = settings.everyMs
    this.#valueBytes = settings.valueBytes
    this.#untilMs = settings.untilMs
    this.#maxUpdatesPerPeer = settings.updates
    this.writers = cluster.peers.map((peer) => ({
      peer,
      waitsForDrain: peer.index % 4 !== 3,
      setAtMs: [],
      receivedCounts: [],
      slowed: 0,
      rejected: 0,
      isWaiting: false,
    }))
    const byName = new Map(this.writers.map((writer) => [writer.peer.name, writer]))
    cluster.onNotice = (observer, notice) => {
      if (notice.kind === 'drain') (this.writers[observer.index] as FloodWriter).isWaiting = false
      const writer = notice.kind === 'set' ? byName.get(notice.peer) : undefined
      if (notice.kind !== 'set' || writer === undefined) return
      writer.receivedCounts[observer.index] = readUpdateNumber(notice.value)
      if (writer.peer !== observer) this.#usefulBytes += notice.value.length
    }
    cluster.world.onDelivery = (_, bytes) => (this.#receivedBytes += bytes.length)
    for (const writer of this.writers) this.#scheduleUpdate(writer)
  }

  /**
   * The traffic overhead, as the ratio of all received bytes to useful bytes (values that the receiver didn't have
   * yet). It is 0 until the first value arrives.
   */
  get trafficOverhead(): number {
    return this.#usefulBytes === 0 ? 0 : this.#receivedBytes / this.#usefulBytes
  }

  /**
   * For each (writer, reader) pair, returns the age of the oldest missing update in milliseconds, or 0 if none is
   * missing.
   */
  staleness(): number[] {
    const { nowMs, peers } = this.#cluster
    return this.writers.flatMap(({ peer, setAtMs, receivedCounts }) =>
      peers.flatMap(({ index }) =>
        index === peer.index ? [] : [nowMs - (setAtMs[receivedCounts[index] ?? 0] ?? nowMs)],
      ),
    )
  }

  #scheduleUpdate(writer: FloodWriter): void {
    this.#cluster.world.time.after(this.#meanIntervalMs * 1_000 * this.#cluster.random.unit() * 2, {
      run: () => {
        if (this.#cluster.nowMs >= this.#untilMs || writer.setAtMs.length >= this.#maxUpdatesPerPeer) return
        if (!writer.isWaiting) this.#set(writer)
        this.#scheduleUpdate(writer)
      },
    })
  }

  #set(writer: FloodWriter): void {
    const number = writer.setAtMs.length + 1
    const value = new Uint8Array(this.#valueBytes)
    new DataView(value.buffer).setUint32(0, number)
    try {
      if (!writer.peer.set(`key ${number % keysPerPeer}`, value)) {
        writer.slowed++
        writer.isWaiting = writer.waitsForDrain
      }
    } catch (error) {
      if (!(error instanceof TelepathineError) || error.code !== 'ERR_OVERLOAD') throw error
      writer.rejected++
      return
    }
    writer.setAtMs.push(this.#cluster.nowMs)
  }
}

function readUpdateNumber(value: Uint8Array): number {
  return new DataView(value.buffer, value.byteOffset).getUint32(0)
}
