import { Reader, Writer } from '../wire/bytes.js'
import type { Outbox } from '../replication/outbox.js'
import { Slices, type Steps } from '../../common/pure/slices.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'
import { FingerprintSet } from './fingerprints.js'
import {
  startRepairMessage,
  firstResponseBytes,
  maxPartBytes,
  RepairBatchReceiver,
  RepairBatchSender,
  Scope,
  Step,
} from './steps.js'
import type { TableStore } from './store.js'
import { EntryWriter, type RowPredicate } from './stream.js'
import { bucketCount, BucketSet } from './checksums.js'

/** The maximum accepted size of a repair request, which lists the hashes (fingerprints) of the requester's entries. */
const maxFingerprintListBytes = 16 << 20
/** A table repair that makes no progress for this long is assumed to have lost its receiver. */
const repairIdleTimeoutMs = 30_000
/**
 * Table repairs do a limited number of steps of work at a time, so that they don't block the event loop. One step scans
 * `rowsPerStep` table entries, or sends `bytesPerStep` bytes.
 */
const rowsPerStep = 8
const bytesPerStep = 128

interface Repair {
  readonly peer: string
  readonly number: number
  readonly request: RepairBatchReceiver
  readonly sender: RepairBatchSender
  /** Encodes the entries to send. Set once the request has been read. */
  entries: EntryWriter | undefined
  backlogBytes: number
  activeAt: number
  /** Whether a task to send the repair's next message is queued in `#slices`. */
  isScheduled: boolean
}

/** The sending side of table repair. Sends peers the entries they are missing, as fast as each connection drains. */
export class TableRepairSource {
  readonly #store: TableStore
  readonly #outbox: Outbox
  readonly #isInLog: RowPredicate
  /** The active repairs, by the receiver's name. Limited to `maxTransfers`. */
  readonly #repairs = new Map<string, Repair>()
  readonly #writer = new Writer()
  /**
   * The task queue for sending table entries to other peers. It is separate from the store's queue, because a large
   * removal in that queue could delay a response until the requesting peer timed out.
   */
  readonly #slices = new Slices()
  #now = 0

  /** `isInLog` tests whether the writer's log will still deliver an entry to the peers that are missing it. */
  constructor(store: TableStore, outbox: Outbox, isInLog: RowPredicate) {
    this.#isInLog = isInLog
    this.#store = store
    this.#outbox = outbox
  }

  get nextWake(): number {
    return this.#slices.isIdle ? Infinity : -Infinity
  }

  tick(now: number): void {
    this.#now = now
    this.#slices.run()
  }

  onGroups(peer: string, number: number, reader: Reader): void {
    const writer = startRepairMessage(this.#outbox, Step.buckets, number)
    this.#store.checksums.writeDifferingBuckets(reader, writer)
    this.#outbox.stream('repair', peer, [writer.take()])
  }

  onFingerprints(peer: string, number: number, reader: Reader, now: number): void {
    let repair = this.#repairs.get(peer)
    if (repair?.number !== number) repair = this.#start(peer, number, now)
    const request = repair?.request.receive(reader)
    if (repair === undefined || request === 'lost') return this.abort(peer, number)
    this.#now = repair.activeAt = now
    if (request === undefined) return
    const at = request.skip(bucketCount / 8)
    const buckets = new BucketSet(request.source.slice(at, request.at))
    const scope = request.u8()
    const { valueBytes, deletionBytes } = this.#store.stats
    if (scope === Scope.all && valueBytes + deletionBytes <= firstResponseBytes) buckets.bits.fill(0xff)
    const bypassesLogs = scope === Scope.buckets || scope === Scope.all
    const pairs = new Reader(request.source, request.at, request.end)
    this.#slices.add(
      this.#processRequest(repair, buckets, new FingerprintSet(pairs, this.#store.hashSeed), bypassesLogs),
    )
  }

  #start(peer: string, number: number, now: number): Repair | undefined {
    for (const [name, { activeAt }] of this.#repairs)
      if (name === peer || now > activeAt + repairIdleTimeoutMs) this.stop(name)
    if (this.#repairs.size >= thresholds.maxTransfers) return void thresholdHits.maxTransfers++
    const sender = new RepairBatchSender(this.#outbox, peer, Step.entries, number)
    const request = new RepairBatchReceiver(maxFingerprintListBytes)
    const repair = {
      peer,
      number,
      request,
      sender,
      entries: undefined,
      backlogBytes: 0,
      activeAt: now,
      isScheduled: false,
    }
    this.#repairs.set(peer, repair)
    return repair
  }

  *#processRequest(repair: Repair, buckets: BucketSet, held: FingerprintSet, bypassesLogs: boolean): Steps {
    yield* held.read()
    repair.entries = new EntryWriter(
      this.#store,
      buckets,
      (table, row) =>
        held.has(table.keyHashAt(row), table.fingerprintAt(row)) || (!bypassesLogs && this.#isInLog(table, row)),
    )
    this.#schedule(repair)
  }

  /** Continues the repair for a peer if the connection's backlog allows it. */
  pump(peer: string, backlogBytes: number, now: number): void {
    const repair = this.#repairs.get(peer)
    if (repair?.entries === undefined) return
    this.#now = now
    if (backlogBytes < repair.backlogBytes) repair.activeAt = now
    repair.backlogBytes = backlogBytes
    this.#schedule(repair)
  }

  /** Schedules each message as a separate task, so that table repairs for different peers are interleaved. */
  #schedule(repair: Repair): void {
    if (repair.isScheduled || !this.#canSend(repair)) return
    repair.isScheduled = true
    this.#slices.add(this.#sendPart(repair))
  }

  #canSend(repair: Repair): boolean {
    return this.#repairs.get(repair.peer) === repair && repair.backlogBytes < thresholds.highWaterMarkBytes / 2
  }

  *#sendPart(repair: Repair): Steps {
    const { entries, sender } = repair
    if (entries !== undefined && this.#canSend(repair)) {
      let rows = 0
      if (sender.isIdle) {
        rows = entries.write(this.#writer, Math.min(thresholds.transferBatchBytes, maxPartBytes) * 0.95, this.#now)
        sender.start(this.#writer.take())
      }
      const bytes = sender.send()
      repair.backlogBytes += bytes
      repair.activeAt = this.#now
      if (sender.isIdle && entries.isDone) this.stop(repair.peer)
      // The batch had to be encoded and sent without yielding, because it contains its entries' remaining TTLs. Make up
      // for that now by yielding once per step of work.
      for (let steps = rows / rowsPerStep + bytes / bytesPerStep; steps >= 1; steps--) yield
    }
    repair.isScheduled = false
    this.#schedule(repair)
  }

  /** Aborts a repair, by default the one in progress. The receiver retries if it still needs the entries. */
  abort(peer: string, number = this.#repairs.get(peer)?.number): void {
    this.stop(peer)
    if (number !== undefined)
      this.#outbox.stream('repair', peer, [startRepairMessage(this.#outbox, Step.busy, number).take()])
  }

  stop(peer: string): void {
    this.#repairs.delete(peer)
  }
}
