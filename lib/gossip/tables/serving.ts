import { Writer, type Reader } from '../wire/bytes.js'
import type { Outbox } from '../spread/outbox.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'
import { Fingerprints } from './fingerprints.js'
import { beginStep, partBytes, PartReceiver, PartSender, Step } from './steps.js'
import type { TableStore } from './store.js'
import { EntryWriter } from './stream.js'
import { bucketCount, Buckets } from './sums.js'

/** Longest accepted list of fingerprints. */
const heldBytesMax = 16 << 20
/** A repair without any progress for so long has lost its receiver. */
const staleMs = 30_000

interface Repair {
  readonly number: number
  readonly request: PartReceiver
  readonly parts: PartSender
  /** Set once the request is whole. */
  entries: EntryWriter | undefined
  queuedBytes: number
  activeAt: number
}

/** The source's side of repairs: sends other peers the entries that they lack, as fast as each connection drains. */
export class Serving {
  readonly #store: TableStore
  readonly #outbox: Outbox
  /** By name of the receiver. At most `transfersMax`. */
  readonly #repairs = new Map<string, Repair>()
  readonly #writer = new Writer()

  constructor(store: TableStore, outbox: Outbox) {
    this.#store = store
    this.#outbox = outbox
  }

  onGroups(peer: string, number: number, reader: Reader): void {
    const writer = beginStep(this.#outbox, Step.buckets, number)
    this.#store.sums.answerGroups(reader, writer)
    this.#outbox.stream('repair', peer, [writer.take()])
  }

  onHeld(peer: string, number: number, reader: Reader, now: number): void {
    let repair = this.#repairs.get(peer)
    if (repair?.number !== number) repair = this.#begin(peer, number, now)
    const request = repair?.request.receive(reader)
    if (repair === undefined || request === 'lost') {
      this.stop(peer)
      return this.#outbox.stream('repair', peer, [beginStep(this.#outbox, Step.busy, number).take()])
    }
    repair.activeAt = now
    if (request === undefined) return
    const at = request.skip(bucketCount / 8)
    const buckets = new Buckets(request.source.slice(at, request.at))
    const held = new Fingerprints(request, this.#store.hashSeed)
    repair.entries = new EntryWriter(this.#store, buckets, held)
    this.pump(peer, 0, now)
  }

  #begin(peer: string, number: number, now: number): Repair | undefined {
    for (const [name, { activeAt }] of this.#repairs) if (name === peer || now > activeAt + staleMs) this.stop(name)
    if (this.#repairs.size >= thresholds.transfersMax) return void crossings.transfersMax++
    const parts = new PartSender(this.#outbox, peer, Step.entries, number)
    const request = new PartReceiver(heldBytesMax)
    const repair = { number, request, parts, entries: undefined, queuedBytes: 0, activeAt: now }
    this.#repairs.set(peer, repair)
    return repair
  }

  /** Sends more if the backlog of the connection allows it. Each message leads to the next call. */
  pump(peer: string, queuedBytes: number, now: number): void {
    const repair = this.#repairs.get(peer)
    if (repair?.entries === undefined) return
    const { entries, parts } = repair
    if (queuedBytes < repair.queuedBytes) repair.activeAt = now
    repair.queuedBytes = queuedBytes
    while (repair.queuedBytes < thresholds.queuedBytesHigh / 2) {
      const batchBytes = Math.min(thresholds.transferBatchBytes, partBytes) * 0.95
      if (parts.isIdle) {
        entries.write(this.#writer, batchBytes, now)
        parts.begin(this.#writer.take())
      }
      const bytes = parts.send()
      repair.queuedBytes += bytes
      repair.activeAt = now
      if (!parts.isIdle) continue
      if (entries.isDone) return this.stop(peer)
      // The batch ended for the number of rows that it has looked at.
      if (bytes < batchBytes) return
    }
  }

  stop(peer: string): void {
    this.#repairs.delete(peer)
  }
}
