import type { JetStreamManager, MsgRequest, StoredMsg, StreamInfo } from '@nats-io/jetstream'
import type { MsgHdrs, NatsConnection } from '@nats-io/transport-node'
import { refSystemTimers } from '../../common/async/timers.js'
import { sleep } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import { errorCodeOf, errorMessage } from '../../common/thrown.js'
import { withReconnectFailure } from '../unreachable.js'
import { mayBeMissingStream, isPermanentError, ServerCode } from './codes.js'
import { watchReconnects } from './reconnects.js'
import { forEachInBatches, NatsRequests } from './requests.js'

const log = createDebug('telepathine:queue')

/** Timeout of a single request. */
export const requestTimeoutMs = 3_000
/** How long to keep retrying a request. */
export const retryTimeoutMs = 10_000
/**
 * How long to keep retrying a request if the streams have replicas. A leader election takes up to 9 s, and each split
 * vote adds up to another 9 s.
 */
const replicatedRetryTimeoutMs = 30_000
const retryDelayMs = 100
/** The error codes that the server returns when a message to be removed doesn't exist. */
const notFoundCodes: ReadonlySet<unknown> = new Set([
  ServerCode.noMessage,
  ServerCode.noSequence,
  ServerCode.notDeleted,
])
export const emptyBytes = new Uint8Array(0)
/**
 * The header in which a compare-and-set write records the sequence number that it expected the previous message to
 * have; see {@link StreamClient.storeAfter}.
 */
const afterHeader = 'After'
const expectedSequenceHeader = 'Nats-Expected-Last-Subject-Sequence'

/** The streams of a queue. */
const streamKinds = [
  'jobs',
  'dead',
  'outcomes',
  'blobs',
  'hops',
  'failures',
  'leases',
  'locks',
  'schedules',
  'after',
  'values',
] as const
export type StreamKind = (typeof streamKinds)[number]
/** The streams from which individual messages are removed. */
const deletableStreams = ['jobs', 'dead', 'outcomes'] as const
type DeletableStream = (typeof deletableStreams)[number]

export interface StoredMessage {
  readonly data: Uint8Array
  readonly headers: MsgHdrs
  readonly subject: string
  readonly seq: number
  /** When the message was stored, on the server's clock, in a format that `Date.parse` accepts. */
  readonly timestamp: string
}

/** The latest successful compare-and-set write on a NATS subject; see {@link StreamClient.storeAfter}. */
export interface CurrentMessage {
  /** The message's sequence number, or 0 if there is no message. */
  readonly seq: number
  readonly data: Uint8Array | undefined
  /** See {@link StoredMessage.timestamp}. */
  readonly timestamp?: string
  /**
   * Sequence number of the last message on the subject, even if that message lost a compare-and-set race. The next
   * write must expect this number.
   */
  readonly last: number
}

/** Conditions under which the server stores a message. */
export interface StoreCondition {
  /** The last message on the subject must have this sequence number. 0 means that the subject must be empty. */
  readonly lastSubjectSequence?: number
  /** The stream must not have received a message with this ID in the last few minutes. */
  readonly id?: string
}

/** Stores a message only if it is the first on its subject. */
export const onlyIfFirst: StoreCondition = { lastSubjectSequence: 0 }

interface PublishResponse {
  readonly seq: number
  readonly error?: { readonly err_code: number; readonly description: string }
}

/** Reads and writes messages in the streams of a queue, and retries requests while the server is unavailable. */
export class StreamClient {
  /** Whether the streams have replicas, or are about to get them. */
  isReplicated = false
  isClosed = false
  /** Recreates missing streams. `QueueStreams` assigns this function. */
  restoreStreams: () => Promise<void> = async () => undefined
  readonly #nc: NatsConnection
  readonly #jsm: JetStreamManager
  readonly #requests: NatsRequests
  readonly #createHeaders: () => MsgHdrs
  readonly #queueName: string
  readonly #getReconnectFailure: () => string | undefined
  /**
   * The cached headers for {@link onlyIfFirst} writes, which are used for every outcome. Creating the headers each time
   * would be slow, because the NATS client validates every character.
   */
  #onlyIfFirstHeaders: MsgHdrs | undefined

  constructor(nc: NatsConnection, jsm: JetStreamManager, newHeaders: () => MsgHdrs, name: string) {
    this.#nc = nc
    this.#jsm = jsm
    this.#createHeaders = newHeaders
    this.#requests = new NatsRequests(nc, requestTimeoutMs)
    this.#queueName = name
    this.#getReconnectFailure = watchReconnects(nc)
  }

  close(): void {
    this.#requests.close()
  }

  streamName(kind: StreamKind): string {
    return `${this.#queueName}_${kind}`
  }

  /** Whether a stream belongs to this queue. */
  ownsStream(streamName: string): boolean {
    return streamKinds.some((kind) => this.streamName(kind) === streamName)
  }

  subject(...parts: readonly string[]): string {
    return [this.#queueName, ...parts].join('.')
  }

  /** Publishes a fire-and-forget message, which is dropped if the connection is closed. Never throws. */
  send(subject: string, payload: string | Uint8Array): void {
    try {
      this.#nc.publish(subject, payload)
    } catch {
      // The connection is closed or closing.
    }
  }

  /**
   * Stores a message, with retries. Resolves to its sequence number, or to 0 if the `lastSubjectSequence` condition
   * fails.
   */
  publish(
    parts: readonly string[],
    bytes: Uint8Array,
    headers: Readonly<Record<string, string>> = {},
    condition: StoreCondition = {},
  ): Promise<number> {
    const subject = this.subject(...parts)
    const { lastSubjectSequence, id } = condition
    const allHeaders = { ...headers, ...(id !== undefined && { 'Nats-Msg-Id': id }) }
    return this.withRetry(() =>
      this.store(subject, bytes, allHeaders, lastSubjectSequence).catch((error: unknown) => {
        // The message may already exist because an earlier attempt succeeded but its response was lost.
        if (lastSubjectSequence === undefined || errorCodeOf(error) !== ServerCode.wrongSequence) throw error
        return 0
      }),
    )
  }

  /** Makes one attempt to store a message. Resolves to its sequence number. */
  async store(
    subject: string,
    bytes: Uint8Array,
    headers: Readonly<Record<string, string>>,
    lastSubjectSequence?: number,
  ): Promise<number> {
    const natsHeaders = this.#buildHeaders(headers, lastSubjectSequence)
    const { error, seq } = (await this.#requests.request(subject, bytes, natsHeaders)).json<PublishResponse>()
    if (error !== undefined) throw Object.assign(new Error(error.description), { code: error.err_code })
    return seq
  }

  #buildHeaders(
    headers: Readonly<Record<string, string>>,
    lastSubjectSequence: number | undefined,
  ): MsgHdrs | undefined {
    const entries = Object.entries(headers)
    const isOutcome = entries.length === 0 && lastSubjectSequence === 0
    if (isOutcome && this.#onlyIfFirstHeaders !== undefined) return this.#onlyIfFirstHeaders
    if (lastSubjectSequence !== undefined) entries.push([expectedSequenceHeader, String(lastSubjectSequence)])
    const natsHeaders = entries.length === 0 ? undefined : this.#createHeaders()
    for (const [name, value] of entries) natsHeaders?.set(name, value)
    if (isOutcome) this.#onlyIfFirstHeaders = natsHeaders
    return natsHeaders
  }

  /** Resolves to the last message on a subject, which can contain wildcards. */
  last(kind: StreamKind, ...parts: readonly string[]): Promise<StoredMessage | undefined> {
    return this.lastOnSubject(kind, this.subject(...parts))
  }

  /** Like {@link StreamClient.last}, but takes the full subject instead of its parts. */
  lastOnSubject(kind: StreamKind, subject: string): Promise<StoredMessage | undefined> {
    const name = this.streamName(kind)
    return this.withRetry(async () => {
      // Read from the leader, because a direct request may be served by a replica that lags slightly behind.
      if (this.isReplicated) return this.#getFromLeader(name, { last_by_subj: subject })
      const { data, headers } = await this.#requests.request(`$JS.API.DIRECT.GET.${name}.${subject}`, emptyBytes)
      if (headers === undefined) throw new Error('the server does not support direct requests')
      if (headers.code === 404) return undefined
      if (headers.code !== 0) throw new Error(`${headers.code} ${headers.description}`)
      const [seq, timestamp] = [Number(headers.get('Nats-Sequence')), headers.get('Nats-Time-Stamp')]
      return { data, headers, subject: headers.get('Nats-Subject'), seq, timestamp }
    })
  }

  async #getFromLeader(name: string, query: MsgRequest): Promise<StoredMessage | undefined> {
    const found = await this.#jsm.streams.getMessage(name, query).catch((error: unknown) => {
      if (errorCodeOf(error) === ServerCode.noMessage) return null
      throw error
    })
    if (found === null) return undefined
    const { data, header, seq, timestamp } = found
    return { data, headers: header, subject: found.subject, seq, timestamp }
  }

  /** Resolves to the first message on a subject whose sequence number is at least `seq`. */
  next(kind: StreamKind, subject: string, seq: number): Promise<StoredMsg | undefined> {
    return this.withRetry(async () => {
      // Read from the leader, because a replica might not have the message yet.
      const api = this.isReplicated ? this.#jsm.streams : this.#jsm.direct
      const query = { seq, next_by_subj: subject }
      try {
        return (await api.getMessage(this.streamName(kind), query)) ?? undefined
      } catch (error) {
        if (errorCodeOf(error) === ServerCode.noMessage || errorCodeOf(error) === 404) return undefined
        throw error
      }
    })
  }

  /**
   * Performs a compare-and-set: stores a message only if the last message on its subject has the sequence number
   * `after`. Resolves to the new sequence number, or to undefined on a conflict.
   *
   * A server without replicas enforces the condition itself. A cluster's leader checks it before replicating the
   * message, so it can accept several messages with the same `after` (nats-server#4320, #8469). The stream's order then
   * decides: only the first of them is *valid*, and readers ignore the others.
   *
   * @param after the sequence number of the message to follow, or 0 if this must be the first message
   */
  async storeAfter(kind: StreamKind, subject: string, bytes: Uint8Array, after: number): Promise<number | undefined> {
    let seq: number
    try {
      seq = await this.storeAfterUnverified(subject, bytes, after)
    } catch (error) {
      if (errorCodeOf(error) === ServerCode.wrongSequence) return undefined
      throw error
    }
    if (!this.isReplicated) return seq
    const first = await this.next(kind, subject, after + 1)
    if (first === undefined)
      throw new TelepathineError('ERR_QUEUE', 'JetStream is missing a message that it had stored')
    return first.seq === seq ? seq : undefined
  }

  /**
   * Sends the same request as {@link StreamClient.storeAfter}, but doesn't check whether a concurrent write to a
   * replicated stream came first.
   */
  storeAfterUnverified(subject: string, bytes: Uint8Array, after: number): Promise<number> {
    const isChecked = after > 0 || !this.isReplicated
    return this.store(subject, bytes, { [afterHeader]: String(after) }, isChecked ? after : undefined)
  }

  /**
   * Resolves to the latest successful compare-and-set write on a subject, skipping messages that lost a race; see
   * {@link StreamClient.storeAfter}.
   */
  async current(kind: StreamKind, subject: string): Promise<CurrentMessage> {
    const last = await this.lastOnSubject(kind, subject)
    if (last === undefined) return { seq: 0, data: undefined, last: 0 }
    const toCurrent = ({ seq, data, timestamp }: StoredMessage | StoredMsg): CurrentMessage => ({
      seq,
      data,
      timestamp,
      last: last.seq,
    })
    if (!this.isReplicated) return toCurrent(last)
    for (let end = last.seq, after = getExpectedSequence(last.headers); ;) {
      let found: StoredMsg | undefined
      let before = after
      for (let at = after + 1; at <= end; at = before + 1) {
        const message = await this.next(kind, subject, at)
        if (message === undefined || message.seq > end) break
        if (getExpectedSequence(message.header) === before) found = message
        before = message.seq
      }
      if (found !== undefined) return toCurrent(found)
      const earlier = after === 0 ? undefined : await this.next(kind, subject, after)
      // The stream no longer has the earlier messages, so assume that the last message won its compare-and-set.
      if (earlier?.seq !== after) return toCurrent(last)
      end = after
      after = getExpectedSequence(earlier.header)
    }
  }

  /**
   * Removes a message. Resolves to false if it doesn't exist.
   *
   * NATS 2.9 loses its most recent removals when it is killed, so a tombstone is stored first; see
   * {@link StreamClient.replayRemovals}. The server's secure erase option would survive a kill, but it makes NATS 2.9
   * miscount the stream and drop other messages.
   */
  async remove(kind: DeletableStream, seq: number): Promise<boolean> {
    await this.publish(tombstoneSubjectParts(kind, String(seq)), emptyBytes)
    return this.#deleteMessage(kind, seq)
  }

  /** Removes messages that reappeared after the server was killed, provided that their tombstones haven't expired. */
  async replayRemovals(): Promise<void> {
    for (const kind of deletableStreams) {
      await forEachInBatches(
        await this.subjects('outcomes', this.subject(...tombstoneSubjectParts(kind, '*'))),
        async (subject) => {
          const seq = Number(subject.split('.').at(-1))
          const message = await this.withRetry(() => this.#getFromLeader(this.streamName(kind), { seq }))
          const tombstone = message && (await this.lastOnSubject('outcomes', subject))
          if (message === undefined || tombstone === undefined) return
          // Compare timestamps, because a recreated stream reuses sequence numbers for newer messages.
          if (Date.parse(message.timestamp) <= Date.parse(tombstone.timestamp)) await this.#deleteMessage(kind, seq)
        },
      )
    }
  }

  #deleteMessage(kind: DeletableStream, seq: number): Promise<boolean> {
    return this.withRetry(async () => {
      try {
        return await this.#jsm.streams.deleteMessage(this.streamName(kind), seq, false)
      } catch (error) {
        if (notFoundCodes.has(errorCodeOf(error))) return false
        throw error
      }
    })
  }

  /** Removes all messages on a subject, which can contain wildcards. */
  async purge(kind: StreamKind, filter: string): Promise<void> {
    await this.withRetry(() => this.#jsm.streams.purge(this.streamName(kind), { filter }))
  }

  /** Resolves to the non-empty subjects that match a filter, or to an empty array if the stream doesn't exist. */
  async subjects(kind: StreamKind, filter: string): Promise<string[]> {
    const info = await this.withRetry(async () => {
      try {
        return await this.#jsm.streams.info(this.streamName(kind), { subjects_filter: filter })
      } catch (error) {
        if (errorCodeOf(error) !== ServerCode.noStream) throw error
        return undefined
      }
    })
    return Object.keys(info?.state.subjects ?? {})
  }

  async count(kind: StreamKind): Promise<number> {
    const { state } = await this.withRetry(() => this.#jsm.streams.info(this.streamName(kind)))
    return state.messages
  }

  /** Resolves to the sequence number of the newest message, even if it has been removed. */
  async lastSequence(kind: StreamKind): Promise<number> {
    const { state } = await this.withRetry(() => this.#jsm.streams.info(this.streamName(kind)))
    return state.last_seq
  }

  /** Resolves to a stream's info, or to undefined if the stream doesn't exist. */
  getStreamInfo(kind: StreamKind): Promise<StreamInfo | undefined> {
    return this.withRetry(async () => {
      try {
        return await this.#jsm.streams.info(this.streamName(kind))
      } catch (error) {
        if (errorCodeOf(error) !== ServerCode.noStream) throw error
        return undefined
      }
    })
  }

  /** Runs a request, retrying while the server is unavailable and recreating missing streams. */
  withRetry<T>(request: () => Promise<T>, { restores = true } = {}): Promise<T> {
    const ms = this.isReplicated ? replicatedRetryTimeoutMs : retryTimeoutMs
    return withRetry(
      request,
      () => this.isClosed,
      restores ? this.restoreStreams : undefined,
      ms,
      this.#getReconnectFailure,
    )
  }
}

/** Returns the subject parts of a tombstone. Tombstones are stored in the outcomes stream, and expire like outcomes. */
function tombstoneSubjectParts(kind: DeletableStream, seq: string): string[] {
  return ['fading', `=${kind}`, seq]
}

/**
 * Reads a message's `After` header: the sequence number that its compare-and-set write expected the previous message to
 * have; see {@link StreamClient.storeAfter}.
 */
export function getExpectedSequence(headers: MsgHdrs | undefined): number {
  return Number(headers?.get(afterHeader) || 0)
}

/**
 * Runs a request, and retries it while the server is unavailable.
 *
 * @param restore recreates missing streams
 * @throws Rejects with a `TelepathineError` with code `ERR_QUEUE` after a permanent error, or once `ms` has elapsed.
 */
export async function withRetry<T>(
  request: () => Promise<T>,
  isClosed: () => boolean = () => false,
  restore?: () => Promise<void>,
  ms = retryTimeoutMs,
  reconnectFailure?: () => string | undefined,
): Promise<T> {
  const deadline = Date.now() + ms
  for (;;) {
    let repair: (() => Promise<void>) | undefined
    try {
      return await request()
    } catch (cause) {
      repair = mayBeMissingStream(cause) ? restore : undefined
      if (isClosed() || Date.now() > deadline || (isPermanentError(cause) && repair === undefined)) {
        const message = withReconnectFailure(`JetStream: ${errorMessage(cause)}`, reconnectFailure?.())
        throw new TelepathineError('ERR_QUEUE', message, { cause })
      }
      log('%s', errorMessage(cause))
    }
    // Wait before recreating streams too. NATS 2.9 and earlier remove a deleted stream's files in the background, and
    // would also remove those of a new stream with the same name.
    await sleep(refSystemTimers, retryDelayMs)
    await repair?.()
  }
}
