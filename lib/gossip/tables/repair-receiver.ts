import { PullWindow } from '../bulk/window.js'
import type { Member } from '../membership/member.js'
import { Reader, Writer } from '../wire/bytes.js'
import type { Header } from '../wire/message.js'
import type { Outbox } from '../replication/outbox.js'
import { dropOldest } from '../../common/pure/bounded.js'
import { shouldYieldAfterRow, type Steps } from '../../common/pure/slices.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'
import { startRepairMessage, firstResponseBytes, RepairBatchReceiver, RepairBatchSender, Scope, Step } from './steps.js'
import type { TableStore } from './store.js'
import { EntryReader, type TableChecksums } from './stream.js'
import { bucketCount, bucketOf, BucketSet } from './checksums.js'
import type { Table } from './table.js'
import type { IdRequest } from './writer-ids.js'

/**
 * A table repair times out if the peer that is sending the entries is silent for this long. That peer may just be slow,
 * so its next timeout is doubled, up to `maxSourceTimeoutMs`.
 */
const minSourceTimeoutMs = 3_000
const maxSourceTimeoutMs = 96_000
/** The delay before retrying a table repair after the other peer responded that it was busy. */
const busyRetryDelayMs = 100
/**
 * The maximum number of peers that are queued to fetch table entries from. A leaving peer is always queued, because it
 * is waiting for confirmation.
 */
const maxQueuedRepairs = 4
const maxSilentSources = 64
/**
 * A table repair requests its checksum buckets in several rounds, each sized to the link's speed. The first round
 * requests only this many, since their size is unknown.
 */
const firstRequestBuckets = 64
/**
 * Once a round would be this large, it requests all remaining buckets. The sender's backlog limit then keeps call
 * latency low.
 */
const requestAllThresholdBytes = 1 << 20
/** The maximum batch size, which fits one value at the highest allowed `maxValueBytes`. */
const maxBatchBytes = 2 ** 30 + (1 << 20)

/** Describes why and how table entries are fetched from another peer, the source. */
export interface RepairOptions {
  /** Whether deletions are compared too. */
  readonly isDeep: boolean
  /**
   * Whether to fetch entries that are still in logs too, because those logs will not deliver them to this peer. A deep
   * repair always fetches them.
   */
  readonly bypassesLogs?: boolean
  /**
   * Whether the other peer started this repair by offering its entries, in which case this peer needn't offer its own
   * in return.
   */
  readonly isOffered?: boolean
  /** Whether the other peer is leaving, and is waiting for this peer to confirm that it has received the entries. */
  readonly isHandoff?: boolean
  /**
   * The other peer, if it is leaving and has offered its counter writer IDs. Only a repair that started after that
   * offer can claim them.
   */
  readonly offeredIdsFrom?: Member | undefined
  /**
   * The request for a counter writer ID that the other peer has responded to. The ID can be used once this repair has
   * finished.
   */
  readonly idRequest?: IdRequest | undefined
}

/** A table repair that has delivered everything the other peer had at `requestedAt`. */
export interface FinishedRepair {
  readonly options: RepairOptions
  readonly requestedAt: number
  /** The other peer's table checksums, if they differed from the local ones. */
  readonly checksums: TableChecksums | undefined
}

interface Repair {
  readonly source: string
  readonly options: RepairOptions
  readonly requestedAt: number
  number: number
  receiver: RepairBatchReceiver
  entries: EntryReader
  /** The buckets that remain for later rounds. */
  rest: BucketSet | undefined
  /**
   * Whether the local tables were empty when the repair started, in which case its requests don't list the entries that
   * this peer already has.
   */
  readonly wasEmpty: boolean
  readonly window: PullWindow
  /**
   * `roundBuckets` is the maximum number of buckets in this round. `bytes` and `partCount` track what has arrived in
   * it.
   */
  roundBuckets: number
  bytes: number
  partCount: number
  activeAt: number
  /** The size of the broadcasts that have arrived from the other peer since the request or the latest response. */
  broadcastBytes: number
  /**
   * Whether the request, which lists the local entries, is still being built. The other peer can't respond yet, so the
   * timeout doesn't apply.
   */
  isListing?: boolean
}

/** The dependencies of {@link TableRepairReceiver}. */
export interface TableRepairReceiverDeps {
  readonly store: TableStore
  readonly outbox: Outbox
  readonly isSigned: boolean
  /** Whether legacy mode is off and the peer named `source` supports the `pulls` extension. */
  allowsPulls(source: string): boolean
  /** Called when entries arrive. */
  onProgress(count: number, now: number): void
  onFinished(source: Header, repair: FinishedRepair, now: number): void
}

/**
 * Fetches missing table entries from other peers, which are called sources. It uses one source at a time, since a
 * second would send the same entries.
 */
export class TableRepairReceiver {
  /** The peers that were asked for table entries, and have neither sent any nor reported a matching checksum since. */
  readonly silentSources = new Set<string>()
  readonly #deps: TableRepairReceiverDeps
  readonly #queuedRepairs = new Map<string, RepairOptions>()
  /**
   * By peer name, the doubled response timeout for each peer whose latest table repair timed out. `onSourceLost`
   * explains when an entry is removed.
   */
  readonly #extendedTimeouts = new Map<string, number>()
  #currentRepair: Repair | undefined
  #nextRepairNumber: number
  #pausedUntil = -Infinity

  /** `first` is the number of the first repair, which differs between incarnations. */
  constructor(deps: TableRepairReceiverDeps, first: number) {
    this.#deps = deps
    this.#nextRepairNumber = first
  }

  get isBusy(): boolean {
    return this.#currentRepair !== undefined || this.#queuedRepairs.size > 0
  }

  /** Whether a repair is in flight that started when the local tables were empty. */
  get isFirstCopy(): boolean {
    return this.#currentRepair?.wasEmpty === true
  }

  get nextWake(): number {
    if (this.#currentRepair !== undefined)
      return this.#currentRepair.activeAt + this.#getTimeoutMs(this.#currentRepair.source)
    return this.#queuedRepairs.size > 0 ? this.#pausedUntil : Infinity
  }

  #getTimeoutMs(source: string): number {
    return this.#extendedTimeouts.get(source) ?? minSourceTimeoutMs
  }

  /**
   * Whether the connection to `source` is busy with the repair in flight, and should be kept open. Returns false after
   * a timeout, because the connection may be broken. Also returns false while the repair is queued behind broadcasts,
   * which a new connection would skip.
   */
  isAwaitingResponse(source: string): boolean {
    const repair = this.#currentRepair
    return (
      repair?.source === source &&
      !this.#extendedTimeouts.has(source) &&
      repair.broadcastBytes < thresholds.transferBatchBytes
    )
  }

  /** Called when a broadcast arrives over a peer's connection. */
  onBroadcast(peer: string, bytes: number): void {
    if (this.#currentRepair?.source === peer) this.#currentRepair.broadcastBytes += bytes
  }

  /** Whether the repair in flight is from `source`, and makes another one with these options unnecessary. */
  isAlreadyInFlight(source: string, { isDeep, isHandoff = false }: RepairOptions): boolean {
    const options = this.#currentRepair?.source === source ? this.#currentRepair.options : undefined
    return options !== undefined && (options.isDeep || !isDeep) && (options.isHandoff === true || !isHandoff)
  }

  enqueue(source: string, options: RepairOptions): void {
    const before = this.#queuedRepairs.get(source)
    if (before === undefined && options.isHandoff !== true && this.#queuedRepairs.size >= maxQueuedRepairs) return
    this.#queuedRepairs.set(source, {
      isDeep: options.isDeep || before?.isDeep === true,
      bypassesLogs: options.bypassesLogs === true || before?.bypassesLogs === true,
      isOffered: options.isOffered === true && before?.isOffered !== false,
      isHandoff: options.isHandoff === true || before?.isHandoff === true,
      offeredIdsFrom: options.offeredIdsFrom ?? before?.offeredIdsFrom,
      idRequest: options.idRequest ?? before?.idRequest,
    })
  }

  /**
   * Cancels any repair from a peer that has stopped or whose connection has closed. A peer that has left keeps its
   * extended timeout for the next attempt at its handoff, because a timeout is what closes the connection to such a
   * peer.
   */
  onSourceLost(source: string, { hasLeft }: { hasLeft: boolean }): void {
    if (hasLeft) dropOldest(this.#extendedTimeouts, maxSilentSources)
    else this.#extendedTimeouts.delete(source)
    this.#queuedRepairs.delete(source)
    if (this.#currentRepair?.source === source) this.#currentRepair = undefined
  }

  /** Drops all repairs, because this peer is leaving. */
  clear(): void {
    this.#queuedRepairs.clear()
    this.#currentRepair = undefined
  }

  tick(now: number): void {
    if (this.#currentRepair?.isListing === true) this.#currentRepair.activeAt = now
    if (now < this.nextWake) return
    const silent = this.#currentRepair?.source
    if (silent !== undefined)
      this.#extendedTimeouts.set(silent, Math.min(maxSourceTimeoutMs, 2 * this.#getTimeoutMs(silent)))
    this.#currentRepair = undefined
    const waiting = [...this.#queuedRepairs]
    const next = waiting.find(([, { isHandoff }]) => isHandoff) ?? waiting[0]
    if (next === undefined) return
    const [source, options] = next
    const { store, outbox } = this.#deps
    this.#queuedRepairs.delete(source)
    const window = new PullWindow(firstResponseBytes)
    const repair = {
      source,
      options,
      requestedAt: now,
      activeAt: now,
      broadcastBytes: 0,
      window,
      // Request everything in one round if the other peer is leaving and has no time for more, or if each round would
      // delay the logs that an earlier release is pushing.
      roundBuckets: options.isHandoff === true || !this.#deps.allowsPulls(source) ? bucketCount : firstRequestBuckets,
      wasEmpty: store.isEmpty,
      ...this.#createRequestState(source),
    }
    this.#currentRepair = repair
    this.silentSources.add(source)
    dropOldest(this.silentSources, maxSilentSources)
    if (store.isEmpty) return this.#requestBuckets(repair, new BucketSet(new Uint8Array(bucketCount / 8).fill(0xff)))
    const writer = startRepairMessage(outbox, Step.groups, repair.number)
    store.checksums.writeGroups(writer, options.isDeep)
    outbox.stream('repair', source, [writer.take()])
  }

  #createRequestState(
    source: string,
  ): Pick<Repair, 'number' | 'receiver' | 'entries' | 'rest' | 'bytes' | 'partCount'> {
    const entries = new EntryReader(this.#deps.store, this.#deps.isSigned ? source : undefined)
    return {
      number: this.#nextRepairNumber++,
      receiver: new RepairBatchReceiver(maxBatchBytes),
      entries,
      rest: undefined,
      bytes: 0,
      partCount: 0,
    }
  }

  /** Handles a response to the repair in flight. */
  receive(source: Header, step: number, number: number, reader: Reader, now: number): void {
    const repair = this.#currentRepair
    if (repair?.source !== source.name || repair.number !== number || repair.isListing === true) return
    repair.activeAt = now
    repair.broadcastBytes = 0
    if (step === Step.buckets) {
      const buckets = this.#deps.store.checksums.compareBuckets(reader, repair.options.isDeep)
      return buckets.isEmpty ? this.#finish(source, repair, now) : this.#requestBuckets(repair, buckets)
    }
    repair.bytes += reader.left
    repair.partCount++
    repair.window.recordPart(reader.left, now)
    const batch = step === Step.busy ? 'lost' : repair.receiver.receive(reader)
    if (batch === 'lost') return this.#retry(repair, now + busyRetryDelayMs)
    const { merged } = repair.entries
    if (batch instanceof Reader) repair.entries.read(batch, now)
    if (repair.entries.merged > merged) this.silentSources.delete(source.name)
    this.#deps.onProgress(repair.entries.merged - merged, now)
    if (repair.entries.checksums === undefined) return
    const { rest } = repair
    const hasAll =
      repair.wasEmpty && repair.entries.checksums.withDeletions === this.#deps.store.checksums.withDeletions
    if (rest === undefined || hasAll) return this.#finish(source, repair, now)
    repair.roundBuckets = getNextBucketCount(repair, now)
    this.#requestBuckets(Object.assign(repair, this.#createRequestState(repair.source)), rest)
  }

  #retry({ source, options }: Repair, at: number): void {
    this.#currentRepair = undefined
    this.#pausedUntil = at
    const waiting = this.#queuedRepairs.get(source)
    this.#queuedRepairs.set(source, options)
    if (waiting !== undefined) this.enqueue(source, waiting)
  }

  #finish(source: Header, { options, requestedAt, entries }: Repair, now: number): void {
    this.#currentRepair = undefined
    this.#extendedTimeouts.delete(source.name)
    this.silentSources.delete(source.name)
    this.#deps.onFinished(source, { options, requestedAt, checksums: entries.checksums }, now)
  }

  /**
   * Requests the entries in as many of these buckets as fit in one round. The request lists the hashes (fingerprints)
   * of the local entries, so that those aren't sent.
   */
  #requestBuckets(repair: Repair, wanted: BucketSet): void {
    const { store } = this.#deps
    let rows = 0
    for (const table of this.#getTablesToList(repair)) rows += table.rowCount
    const listable = Math.max(1, Math.floor((thresholds.maxFingerprints / rows) * bucketCount))
    repair.roundBuckets = Math.min(repair.roundBuckets, listable, bucketCount)
    const [buckets, rest] = wanted.split(repair.roundBuckets)
    if (!rest.isEmpty && repair.roundBuckets === listable) thresholdHits.maxFingerprints++
    repair.rest = rest.isEmpty ? undefined : rest
    repair.isListing = true
    store.slices.add(this.#sendFingerprints(repair, buckets))
  }

  #getTablesToList({ wasEmpty }: Repair): Iterable<Table> {
    return wasEmpty ? [] : this.#deps.store.all()
  }

  *#sendFingerprints(repair: Repair, buckets: BucketSet): Steps {
    const { outbox } = this.#deps
    const writer = new Writer()
    writer.raw(buckets.bits)
    writer.u8(chooseScope(repair, buckets))
    for (const table of this.#getTablesToList(repair)) {
      for (const row of table.rows()) {
        const keyHash = table.keyHashAt(row)
        if (buckets.has(bucketOf(keyHash))) {
          writer.u32(keyHash >>> 0)
          writer.u32(table.fingerprintAt(row) >>> 0)
        }
        if (shouldYieldAfterRow(row)) yield
      }
      yield
    }
    repair.isListing = false
    if (this.#currentRepair !== repair) return
    const sender = new RepairBatchSender(outbox, repair.source, Step.held, repair.number)
    for (sender.start(writer.detach()); !sender.isIdle;) sender.send()
  }
}

function chooseScope({ options, wasEmpty, rest }: Repair, buckets: BucketSet): number {
  if (!options.isDeep && options.bypassesLogs !== true) return Scope.outsideLogs
  // `Scope.all` needs the `pulls` extension. That is safe here, because an empty receiver uses several rounds only if
  // the other peer supports it.
  const isFirstOfSeveral = wasEmpty && rest !== undefined && buckets.has(0)
  return isFirstOfSeveral ? Scope.all : Scope.buckets
}

/** Returns how many buckets to request in the next round, based on the throughput of the last one. */
function getNextBucketCount({ window, roundBuckets, bytes, partCount }: Repair, now: number): number {
  window.close(now)
  // The sender scans all its rows in every round. If the parts were mostly empty, the time went into that scan rather
  // than a slow link, so treat them as full.
  const fullBytes = partCount * thresholds.transferBatchBytes
  const nextBytes = Math.max(window.open(now), 2 * bytes < fullBytes ? fullBytes : 0)
  return nextBytes >= requestAllThresholdBytes ? bucketCount : Math.ceil((roundBuckets * nextBytes) / bytes)
}
