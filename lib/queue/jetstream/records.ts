import { randomBytes } from 'node:crypto'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import type { EngineRecord, NewJob, RecordChanges } from '../engine.js'
import { getExpectedSequence, type StreamClient } from './messages.js'
import { encodeName, decodeLastSegment, type QueueStreams } from './streams.js'

const log = createDebug('telepathine:queue')

const version = 1
/**
 * How long a record can keep listing pending jobs, which are jobs that have to be added to the queue along with a
 * change to the record. The process that stores the record normally adds them right afterward. After this time, that
 * process is assumed to be gone, and other processes add the jobs.
 */
const pendingJobsTimeoutMs = 2_000
/** Maximum number of records to request concurrently. */
const maxConcurrentReads = 100

/** The state of a record, as stored in the last message on its subject. */
interface RecordMessage {
  readonly version: number
  /** Identifies the message, so that its writer can recognize it if the server's response is lost. */
  readonly id: string
  /** The record's content in base64, or null if the record was removed. */
  readonly bytes: string | null
  /** The jobs to add to the queue along with this change of the record. They might not have been added yet. */
  readonly jobs: readonly StoredJob[]
}

type StoredJob = Omit<NewJob, 'bytes'> & { readonly bytes: string }

interface CachedRecord {
  readonly name: string
  /** Sequence number of the last message on the record's subject, even if that message lost a compare-and-set race. */
  readonly seq: number
  readonly message: RecordMessage
  readonly seenAt: number
}

/**
 * Stores each record as the last message on a NATS subject. Writes use compare-and-set; see `storeAfter` in
 * `messages.ts`.
 *
 * The server can't change a record and add jobs atomically. The record is therefore first stored with a list of these
 * *pending jobs*, then the jobs are added, and then the record is stored without them. If a process dies in between,
 * another one adds the jobs. All of these jobs have idempotency keys, so the queue drops duplicates for as long as it
 * remembers the key. Just before adding the jobs, a process checks that the record still contains them. It can
 * therefore add an old job again only if it stalls at that moment for longer than outcomes are retained.
 */
export class StreamRecords {
  readonly #streamClient: StreamClient
  readonly #streams: QueueStreams
  readonly #addJob: (job: NewJob) => Promise<unknown>
  readonly #cache = new Map<string, CachedRecord>()
  /** The names of the records that list pending jobs, which might not have been added to the queue yet. */
  readonly #recordsWithPendingJobs = new Set<string>()
  /** The sequence number up to which the stream has been read. */
  #lastReadSeq = 0
  /** The creation time of the stream that the cache was read from. Undefined if the stream must be read again. */
  #streamCreatedAt: string | undefined
  /** Incremented whenever the cache is rebuilt from scratch. */
  #cacheGeneration = 0
  /** `#currentRead` is the in-flight or latest read of the stream, and `#queuedRead` is the read queued behind it. */
  #currentRead: Promise<unknown> = Promise.resolve()
  #queuedRead: Promise<void> | undefined

  constructor(messages: StreamClient, streams: QueueStreams, add: (job: NewJob) => Promise<unknown>) {
    this.#streamClient = messages
    this.#streams = streams
    this.#addJob = add
  }

  async all(): Promise<EngineRecord[]> {
    await this.#refreshCache()
    return [...this.#cache.values()].flatMap((known) => toEngineRecord(known) ?? [])
  }

  async get(name: string): Promise<EngineRecord | undefined> {
    await this.#refreshCache()
    const known = this.#cache.get(name)
    return known && toEngineRecord(known)
  }

  async changes(mark: string | undefined): Promise<RecordChanges> {
    await this.#refreshCache()
    const [generation, seq = 0] = mark?.split(' ').map(Number) ?? []
    const next = `${this.#cacheGeneration} ${this.#lastReadSeq}`
    if (generation !== this.#cacheGeneration) return { mark: next, names: undefined }
    const changed = mark === next ? [] : [...this.#cache.values()].filter((known) => known.seq > seq)
    return { mark: next, names: changed.map(({ name }) => name) }
  }

  /** Replaces a record if it has the expected revision. Resolves to the new revision, or to undefined on a conflict. */
  async replace({ name, revision, bytes }: EngineRecord, jobs: readonly NewJob[]): Promise<number | undefined> {
    await this.#streams.ensureOptionalStream('schedules')
    const known = this.#cache.get(name)
    const text = bytes === undefined ? null : Buffer.from(bytes).toString('base64')
    if (known?.seq !== revision || known.message.jobs.length === 0) {
      return this.#storeRecordAndJobs(name, text, jobs.map(encodeJob), revision)
    }
    if (jobs.length === 0) return this.#storeRecordAndJobs(name, text, known.message.jobs, revision)
    // An earlier write stored this record with a list of jobs to add, but might not have added them to the queue yet.
    // The caller might have chosen its new jobs without knowing about those earlier ones. Add the earlier jobs first,
    // and report a conflict so that the caller starts over.
    await this.#storeRecordAndJobs(name, known.message.bytes, known.message.jobs, revision)
    return undefined
  }

  /**
   * Updates the cache with all changes stored before the call. Only one read runs at a time, and calls made during a
   * read share the next one.
   */
  #refreshCache(): Promise<void> {
    if (this.#queuedRead === undefined) {
      this.#queuedRead = this.#currentRead.then(() => {
        this.#queuedRead = undefined
        return this.#readChanges()
      })
      this.#currentRead = this.#queuedRead.catch(() => undefined)
    }
    return this.#queuedRead
  }

  async #readChanges(): Promise<void> {
    const info = await this.#streamClient.getStreamInfo('schedules')
    if (info === undefined || info.state.messages === 0) return this.#resetCache(undefined, 0, [])
    const {
      created,
      config,
      state: { last_seq: last },
    } = info
    this.#streamClient.isReplicated ||= config.num_replicas > 1
    // Rebuild the cache if the server has lost the stream or its latest messages.
    if (created !== this.#streamCreatedAt || last < this.#lastReadSeq)
      this.#resetCache(created, last, await this.#readLatestRecords())
    await this.#readStreamUpTo(last)
    await Promise.all(
      [...this.#recordsWithPendingJobs].map((name) => this.#addAbandonedJobs(this.#cache.get(name) as CachedRecord)),
    )
  }

  #resetCache(created: string | undefined, seq: number, records: readonly CachedRecord[]): void {
    this.#cacheGeneration++
    this.#streamCreatedAt = created
    this.#lastReadSeq = seq
    this.#cache.clear()
    this.#recordsWithPendingJobs.clear()
    for (const record of records) this.#addToCache(record)
  }

  /**
   * Reads only the current version of each record. Replaying the stream would also read the old versions, which far
   * outnumber the current ones.
   */
  async #readLatestRecords(): Promise<CachedRecord[]> {
    const subjects = await this.#streamClient.subjects('schedules', this.#streamClient.subject('schedule', '*'))
    const records: CachedRecord[] = []
    for (let at = 0; at < subjects.length; at += maxConcurrentReads) {
      await Promise.all(
        subjects.slice(at, at + maxConcurrentReads).map(async (subject) => {
          const { data, last } = await this.#streamClient.current('schedules', subject)
          if (data === undefined) return
          records.push({
            name: decodeLastSegment(subject),
            seq: last,
            message: decodeMessage(data),
            seenAt: performance.now(),
          })
        }),
      )
    }
    return records
  }

  async #readStreamUpTo(last: number): Promise<void> {
    const subjects = this.#streamClient.subject('schedule', '*')
    while (this.#lastReadSeq < last) {
      const next = await this.#streamClient.next('schedules', subjects, this.#lastReadSeq + 1)
      if (next === undefined) return
      this.#lastReadSeq = next.seq
      const name = decodeLastSegment(next.subject)
      const known = this.#cache.get(name)
      if (known !== undefined && known.seq >= next.seq) continue
      const isValid =
        known === undefined || !this.#streamClient.isReplicated || getExpectedSequence(next.header) === known.seq
      const content = isValid ? { message: decodeMessage(next.data), seenAt: performance.now() } : known
      this.#addToCache({ ...content, name, seq: next.seq })
    }
  }

  #addToCache(record: CachedRecord): void {
    const { name, message } = record
    this.#cache.set(name, record)
    if (message.version === version && message.jobs.length > 0) this.#recordsWithPendingJobs.add(name)
    else this.#recordsWithPendingJobs.delete(name)
  }

  /**
   * Stores a record with a list of its pending jobs, adds the jobs to the queue, and then stores the record without
   * them.
   */
  async #storeRecordAndJobs(
    name: string,
    bytes: string | null,
    jobs: readonly StoredJob[],
    revision: number,
  ): Promise<number | undefined> {
    const seq = await this.#compareAndSet(name, { version, id: createMessageId(), bytes, jobs }, revision)
    if (seq === undefined || jobs.length === 0) return seq
    await Promise.all(jobs.map((job) => this.#addJob({ ...job, bytes: Buffer.from(job.bytes, 'base64') })))
    return (await this.#compareAndSet(name, { version, id: createMessageId(), bytes, jobs: [] }, seq)) ?? seq
  }

  async #addAbandonedJobs({ name, seq, message, seenAt }: CachedRecord): Promise<void> {
    if (performance.now() - seenAt < pendingJobsTimeoutMs) return
    log('%s: a process left %d jobs behind', name, message.jobs.length)
    // Only log errors, so that records stay readable while the server rejects jobs.
    await this.#storeRecordAndJobs(name, message.bytes, message.jobs, seq).catch((error: unknown) =>
      log('%s: %O', name, error),
    )
  }

  /**
   * Writes a record if it still has the expected revision. Resolves to the new revision, or to undefined on a revision
   * conflict.
   */
  async #compareAndSet(name: string, message: RecordMessage, revision: number): Promise<number | undefined> {
    const subject = this.#streamClient.subject('schedule', encodeName(name))
    const body = Buffer.from(JSON.stringify(message))
    let expected = revision
    return this.#streamClient.withRetry(async () => {
      for (;;) {
        const seq = await this.#streamClient.storeAfter('schedules', subject, body, expected)
        if (seq !== undefined) return seq
        const { data, last } = await this.#streamClient.current('schedules', subject)
        const found = data && decodeMessage(data)
        if (found?.version !== undefined && found.version !== version) {
          throw new TelepathineError('ERR_QUEUE', `a later release of telepathine stored ${JSON.stringify(name)}`)
        }
        // An earlier attempt was stored, but its response was lost.
        if (found?.id === message.id) return last
        // A removed record is treated as nonexistent.
        const isRemoved = revision === 0 && found?.bytes === null && last !== expected
        if (!isRemoved) {
          this.#invalidateIfInconsistent(name, revision, last)
          return undefined
        }
        expected = last
      }
    })
  }

  /**
   * Called after a revision conflict. Invalidates the cache if the conflict can't be due to a message that this process
   * hasn't read yet. That means that the server has lost messages, so writes based on the cached revision would fail
   * forever.
   */
  #invalidateIfInconsistent(name: string, revision: number, last: number): void {
    const known = this.#cache.get(name)
    const matchesCache = ((known && toEngineRecord(known))?.revision ?? 0) === revision
    if (matchesCache && last <= this.#lastReadSeq && last !== (known?.seq ?? 0)) this.#streamCreatedAt = undefined
  }
}

/** Converts a cache entry to a record. Returns undefined if the record was removed or was stored by a later release. */
function toEngineRecord({ name, seq, message }: CachedRecord): EngineRecord | undefined {
  if (message.version !== version || message.bytes === null) return undefined
  // Copy the bytes out of Node.js's shared buffer pool. Otherwise, the whole pool would be cloned when the record is
  // posted to the peer's thread.
  return { name, revision: seq, bytes: new Uint8Array(Buffer.from(message.bytes, 'base64')) }
}

function createMessageId(): string {
  return randomBytes(12).toString('base64url')
}

function encodeJob(job: NewJob): StoredJob {
  return { ...job, bytes: Buffer.from(job.bytes).toString('base64') }
}

function decodeMessage(bytes: Uint8Array): RecordMessage {
  return JSON.parse(new TextDecoder().decode(bytes)) as RecordMessage
}
