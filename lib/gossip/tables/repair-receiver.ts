import { PullWindow } from '../bulk/window.js'
import type { Member } from '../membership/member.js'
import { Reader, Writer } from '../wire/bytes.js'
import type { Header } from '../wire/message.js'
import type { Outbox } from '../replication/outbox.js'
import { dropOldest } from '../../common/pure/bounded.js'
import { shouldYieldAfterRow, type Steps } from '../../common/pure/slices.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'
import { startRepairMessage, firstRoundBytes, RepairBatchReceiver, RepairBatchSender, Scope, Step } from './steps.js'
import type { TableStore } from './store.js'
import { EntryReader, type TableChecksums } from './stream.js'
import { bucketCount, bucketOf, BucketSet } from './checksums.js'
import type { Table } from './table.js'
import type { IdRequest } from './writer-ids.js'

/** A repair is abandoned after this much silence. The source may just be slow, so its next timeout is doubled. */
const minSourceTimeoutMs = 3_000
const maxSourceTimeoutMs = 96_000
/** The delay before retrying a source that was busy. */
const busyRetryDelayMs = 100
/** The maximum number of queued sources. A leaving source is always added, because it is waiting for confirmation. */
const maxQueuedRepairs = 4
const maxSilentSources = 64
/** A repair requests its buckets in rounds of one window each. It starts with a few, since their size is unknown. */
const firstRoundBuckets = 64
/** A round of this size requests all remaining buckets. The source's backlog limit then keeps call latency low. */
const maxRoundBytes = 1 << 20
/** The maximum batch size, which fits one value at the highest allowed `maxValueBytes`. */
const maxBatchBytes = 2 ** 30 + (1 << 20)

/** Describes why and how entries are fetched from a source. */
export interface RepairOptions {
  /** Whether deletions are compared too. */
  readonly isDeep: boolean
  /**
   * Whether to fetch entries that are still in logs too, because those logs will not deliver them to this peer. A deep
   * repair always fetches them.
   */
  readonly bypassesLogs?: boolean
  /** Whether the source has offered its entries, in which case it needs no offer in return. */
  readonly isOffered?: boolean
  /** Whether the source is leaving, and is waiting for this peer to confirm that it has its entries. */
  readonly isHandoff?: boolean
  /** The source, if it is leaving and has offered its writer IDs. A repair that started earlier can't claim them. */
  readonly offeredIdsFrom?: Member | undefined
  /** A writer ID request that the source has responded to. The ID can be used once this repair has finished. */
  readonly idRequest?: IdRequest | undefined
}

/** A repair that has delivered everything its source had at `requestedAt`. */
export interface FinishedRepair {
  readonly options: RepairOptions
  readonly requestedAt: number
  /** The source's checksums, if they differed. */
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
  /** Whether the local tables were empty when the repair started, in which case no fingerprints are worth listing. */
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
  /** The bytes of the broadcasts that have arrived from the source since the request or its latest response. */
  broadcastBytes: number
  /** Whether the request is still being built. The source can't respond yet, so the timeout doesn't apply. */
  isListing?: boolean
}

/** The dependencies of {@link TableRepairReceiver}. */
export interface TableRepairReceiverDeps {
  readonly store: TableStore
  readonly outbox: Outbox
  readonly isSigned: boolean
  /** Whether legacy mode is off and the source supports the `pulls` extension. */
  allowsPulls(source: string): boolean
  /** Called when entries arrive. */
  onProgress(count: number, now: number): void
  onFinished(source: Header, repair: FinishedRepair, now: number): void
}

/**
 * The receiver's side of table repair. It uses one source at a time, since a second would send the same entries.
 */
export class TableRepairReceiver {
  /** The sources that have neither sent entries nor reported a matching checksum since they were asked. */
  readonly silentSources = new Set<string>()
  readonly #deps: TableRepairReceiverDeps
  readonly #queuedRepairs = new Map<string, RepairOptions>()
  /** The extended timeouts of sources whose latest repair was abandoned. See `onSourceLost` for how long each lasts. */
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

  /** Whether a repair that started with empty tables is in flight. */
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
   * Whether this source's connection is busy with the repair in flight. False after a timeout, because the connection
   * may be broken, and while the repair is queued behind a backlog of broadcasts, which a new connection would skip.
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

  /** Whether the repair in flight is from this source, and already covers a request with these options. */
  isCovered(source: string, { isDeep, isHandoff = false }: RepairOptions): boolean {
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
   * Called when a source has stopped or its connection has closed. A timeout closes the connection to a source that has
   * left, so that source keeps its extended timeout for the next attempt of its handoff.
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
    const window = new PullWindow(firstRoundBytes)
    const repair = {
      source,
      options,
      requestedAt: now,
      activeAt: now,
      broadcastBytes: 0,
      window,
      // Use one round if the source is leaving and has no time for more, or if an earlier release would delay its logs
      // for each round.
      roundBuckets: options.isHandoff === true || !this.#deps.allowsPulls(source) ? bucketCount : firstRoundBuckets,
      wasEmpty: store.isEmpty,
      ...this.#createRound(source),
    }
    this.#currentRepair = repair
    this.silentSources.add(source)
    dropOldest(this.silentSources, maxSilentSources)
    if (store.isEmpty) return this.#requestBuckets(repair, new BucketSet(new Uint8Array(bucketCount / 8).fill(0xff)))
    const writer = startRepairMessage(outbox, Step.groups, repair.number)
    store.checksums.writeGroups(writer, options.isDeep)
    outbox.stream('repair', source, [writer.take()])
  }

  #createRound(source: string): Pick<Repair, 'number' | 'receiver' | 'entries' | 'rest' | 'bytes' | 'partCount'> {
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

  /** Handles a response from a source. */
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
    const hasAll = repair.wasEmpty && repair.entries.checksums.deep === this.#deps.store.checksums.deep
    if (rest === undefined || hasAll) return this.#finish(source, repair, now)
    repair.roundBuckets = getNextRoundBuckets(repair, now)
    this.#requestBuckets(Object.assign(repair, this.#createRound(repair.source)), rest)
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

  /** Sends the fingerprints of the local entries, for as many of these buckets as fit in one request. */
  #requestBuckets(repair: Repair, wanted: BucketSet): void {
    const { store } = this.#deps
    let rows = 0
    for (const table of this.#getTablesToList(repair)) rows += table.rowCount
    const listable = Math.max(1, Math.floor((thresholds.maxFingerprints / rows) * bucketCount))
    repair.roundBuckets = Math.min(repair.roundBuckets, listable, bucketCount)
    const [buckets, rest] = wanted.split(repair.roundBuckets)
    if (!rest.isEmpty && repair.roundBuckets === listable) crossings.maxFingerprints++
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
  // An empty receiver requests a subset of the buckets only if the source supports the `pulls` extension.
  const isFirstOfSeveral = wasEmpty && rest !== undefined && buckets.has(0)
  return isFirstOfSeveral ? Scope.all : Scope.buckets
}

/** The number of buckets for the next round. */
function getNextRoundBuckets({ window, roundBuckets, bytes, partCount }: Repair, now: number): number {
  window.close(now)
  // The source scans all its rows in every round. Mostly empty parts indicate a long scan, not a slow link.
  const fullBytes = partCount * thresholds.transferBatchBytes
  const nextBytes = Math.max(window.open(now), 2 * bytes < fullBytes ? fullBytes : 0)
  return nextBytes >= maxRoundBytes ? bucketCount : Math.ceil((roundBuckets * nextBytes) / bytes)
}
