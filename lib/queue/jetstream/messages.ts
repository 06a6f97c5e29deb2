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
/** How long a request is repeated. */
export const retryTimeoutMs = 10_000
/** The same with replicas. Their election takes up to 9 s, and as long again after each split vote. */
const replicatedRetryTimeoutMs = 30_000
const retryDelayMs = 100
/** Answers of the server if a message to be removed does not exist. */
const notFoundCodes: ReadonlySet<unknown> = new Set([
  ServerCode.noMessage,
  ServerCode.noSequence,
  ServerCode.notDeleted,
])
export const emptyBytes = new Uint8Array(0)
/** Sequence number of the message that this one follows. */
const afterHeader = 'After'
const expectedHeader = 'Nats-Expected-Last-Subject-Sequence'

/** The streams of a queue. */
const streamKinds = [
  'jobs',
  'dead',
  'outcomes',
  'blobs',
  'hops',
  'leases',
  'locks',
  'schedules',
  'after',
  'values',
] as const
export type StreamKind = (typeof streamKinds)[number]
/** The streams from which single messages are removed. */
const removalKinds = ['jobs', 'dead', 'outcomes'] as const
type RemovalKind = (typeof removalKinds)[number]

export interface StoredMessage {
  readonly data: Uint8Array
  readonly headers: MsgHdrs
  readonly subject: string
  readonly seq: number
  /** When it was stored, by the server's clock; for `Date.parse`. */
  readonly timestamp: string
}

/** The last message of a subject that counts. */
export interface CurrentMessage {
  /** 0 without a message. */
  readonly seq: number
  readonly data: Uint8Array | undefined
  /** See {@link StoredMessage.timestamp}. */
  readonly timestamp?: string
  /** Sequence number of the last message of the subject, whether it counts or not. The next one has to follow it. */
  readonly last: number
}

/** Conditions under which the server stores a message. */
export interface StoreCondition {
  /** The last message of the subject must have this sequence number; 0: there must be none. */
  readonly lastSubjectSequence?: number
  /** The stream must not have received a message with this id within the last minutes. */
  readonly id?: string
}

/** For the first message of a subject. */
export const onlyIfFirst: StoreCondition = { lastSubjectSequence: 0 }

interface PublishResponse {
  readonly seq: number
  readonly error?: { readonly err_code: number; readonly description: string }
}

/** Reads and writes messages in the streams of a queue. Requests are repeated while the server is away. */
export class StreamClient {
  /** Whether the streams have replicas, or are about to get them. */
  isReplicated = false
  isClosed = false
  /** Creates missing streams. Set by the owner of the streams. */
  restore: () => Promise<void> = async () => undefined
  readonly #nc: NatsConnection
  readonly #jsm: JetStreamManager
  readonly #requests: NatsRequests
  readonly #newHeaders: () => MsgHdrs
  readonly #name: string
  readonly #reconnectFailure: () => string | undefined
  /** The headers that every outcome has. The client checks each character of new ones. */
  #onlyIfFirstHeaders: MsgHdrs | undefined

  constructor(nc: NatsConnection, jsm: JetStreamManager, newHeaders: () => MsgHdrs, name: string) {
    this.#nc = nc
    this.#jsm = jsm
    this.#newHeaders = newHeaders
    this.#requests = new NatsRequests(nc, requestTimeoutMs)
    this.#name = name
    this.#reconnectFailure = watchReconnects(nc)
  }

  close(): void {
    this.#requests.close()
  }

  stream(kind: StreamKind): string {
    return `${this.#name}_${kind}`
  }

  /** Whether a stream belongs to this queue. */
  owns(stream: string): boolean {
    return streamKinds.some((kind) => this.stream(kind) === stream)
  }

  subject(...parts: readonly string[]): string {
    return [this.#name, ...parts].join('.')
  }

  /** Sends a message that is not confirmed, and is not needed once the connection is closed. Never throws. */
  send(subject: string, payload: string | Uint8Array): void {
    try {
      this.#nc.publish(subject, payload)
    } catch {
      // the connection is closed, or is being closed
    }
  }

  /** Resolves to the sequence number of the stored message; to 0 if the last one of its subject is not as expected. */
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
        // the message exists already; perhaps an earlier try succeeded although its answer was lost
        if (lastSubjectSequence === undefined || errorCodeOf(error) !== ServerCode.wrongSequence) throw error
        return 0
      }),
    )
  }

  /** Tries once to store a message. Resolves to its sequence number. */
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
    if (lastSubjectSequence !== undefined) entries.push([expectedHeader, String(lastSubjectSequence)])
    const natsHeaders = entries.length === 0 ? undefined : this.#newHeaders()
    for (const [name, value] of entries) natsHeaders?.set(name, value)
    if (isOutcome) this.#onlyIfFirstHeaders = natsHeaders
    return natsHeaders
  }

  /** The last message of a subject, which may have wildcards. */
  last(kind: StreamKind, ...parts: readonly string[]): Promise<StoredMessage | undefined> {
    return this.lastOnSubject(kind, this.subject(...parts))
  }

  /** Like {@link Messages.last}, for a whole subject. */
  lastOnSubject(kind: StreamKind, subject: string): Promise<StoredMessage | undefined> {
    const name = this.stream(kind)
    return this.withRetry(async () => {
      // replicas answer direct requests, too, but receive new messages a little later than their leader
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

  /** The first message of a subject with at least this sequence number. */
  next(kind: StreamKind, subject: string, seq: number): Promise<StoredMsg | undefined> {
    return this.withRetry(async () => {
      // as in `last`: a replica may lack the message
      const api = this.isReplicated ? this.#jsm.streams : this.#jsm.direct
      const query = { seq, next_by_subj: subject }
      try {
        return (await api.getMessage(this.stream(kind), query)) ?? undefined
      } catch (error) {
        if (errorCodeOf(error) === ServerCode.noMessage || errorCodeOf(error) === 404) return undefined
        throw error
      }
    })
  }

  /**
   * Stores a message right after another one of its subject. Resolves to its sequence number; to undefined if a third
   * message came in between.
   *
   * A server without replicas checks that itself. The leader of a cluster checks it before it replicates the message.
   * So it may accept several messages after the same one (nats-server#4320, #8469). Then the order of the log decides:
   * the first one counts, and readers ignore the others.
   *
   * @param after sequence number of the other message; 0: this one is the first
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

  /** The request of {@link Messages.storeAfter}, without its check of whether the message counts. */
  storeAfterUnverified(subject: string, bytes: Uint8Array, after: number): Promise<number> {
    const isChecked = after > 0 || !this.isReplicated
    return this.store(subject, bytes, { [afterHeader]: String(after) }, isChecked ? after : undefined)
  }

  /** The last message of a subject that counts; see {@link Messages.storeAfter}. */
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
    for (let end = last.seq, after = getAfterSequence(last.headers); ;) {
      let found: StoredMsg | undefined
      let before = after
      for (let at = after + 1; at <= end; at = before + 1) {
        const message = await this.next(kind, subject, at)
        if (message === undefined || message.seq > end) break
        if (getAfterSequence(message.header) === before) found = message
        before = message.seq
      }
      if (found !== undefined) return toCurrent(found)
      const earlier = after === 0 ? undefined : await this.next(kind, subject, after)
      // the stream has forgotten what came before
      if (earlier?.seq !== after) return toCurrent(last)
      end = after
      after = getAfterSequence(earlier.header)
    }
  }

  /**
   * Removes a message. Resolves to false if it does not exist.
   *
   * A killed server of 2.9 forgets its last removals, so a tombstone is stored first; see {@link Messages.removeAgain}.
   * Erasing the message would last, but that server then miscounts the stream and drops other messages.
   */
  async remove(kind: RemovalKind, seq: number): Promise<boolean> {
    await this.publish(tombstoneSubjectParts(kind, String(seq)), emptyBytes)
    return this.#delete(kind, seq)
  }

  /** Removes the messages that a killed server has brought back, as far as their tombstones have not expired. */
  async replayRemovals(): Promise<void> {
    for (const kind of removalKinds) {
      await forEachInBatches(
        await this.subjects('outcomes', this.subject(...tombstoneSubjectParts(kind, '*'))),
        async (subject) => {
          const seq = Number(subject.split('.').at(-1))
          const message = await this.withRetry(() => this.#getFromLeader(this.stream(kind), { seq }))
          const tombstone = message && (await this.lastOnSubject('outcomes', subject))
          if (message === undefined || tombstone === undefined) return
          // a stream that was created again uses the same sequence numbers for later messages
          if (Date.parse(message.timestamp) <= Date.parse(tombstone.timestamp)) await this.#delete(kind, seq)
        },
      )
    }
  }

  #delete(kind: RemovalKind, seq: number): Promise<boolean> {
    return this.withRetry(async () => {
      try {
        return await this.#jsm.streams.deleteMessage(this.stream(kind), seq, false)
      } catch (error) {
        if (notFoundCodes.has(errorCodeOf(error))) return false
        throw error
      }
    })
  }

  /** Removes all messages of a subject, which may have wildcards. */
  async purge(kind: StreamKind, filter: string): Promise<void> {
    await this.withRetry(() => this.#jsm.streams.purge(this.stream(kind), { filter }))
  }

  /** The subjects with messages that match a filter; none if the stream does not exist. */
  async subjects(kind: StreamKind, filter: string): Promise<string[]> {
    const info = await this.withRetry(async () => {
      try {
        return await this.#jsm.streams.info(this.stream(kind), { subjects_filter: filter })
      } catch (error) {
        if (errorCodeOf(error) !== ServerCode.noStream) throw error
        return undefined
      }
    })
    return Object.keys(info?.state.subjects ?? {})
  }

  async count(kind: StreamKind): Promise<number> {
    const { state } = await this.withRetry(() => this.#jsm.streams.info(this.stream(kind)))
    return state.messages
  }

  /** The sequence number of the newest message, even if that has been removed. */
  async lastSequence(kind: StreamKind): Promise<number> {
    const { state } = await this.withRetry(() => this.#jsm.streams.info(this.stream(kind)))
    return state.last_seq
  }

  /** Undefined if the stream does not exist. */
  getStreamInfo(kind: StreamKind): Promise<StreamInfo | undefined> {
    return this.withRetry(async () => {
      try {
        return await this.#jsm.streams.info(this.stream(kind))
      } catch (error) {
        if (errorCodeOf(error) !== ServerCode.noStream) throw error
        return undefined
      }
    })
  }

  /** Repeats a request while the server is away, and creates missing streams. */
  withRetry<T>(request: () => Promise<T>, { restores = true } = {}): Promise<T> {
    const ms = this.isReplicated ? replicatedRetryTimeoutMs : retryTimeoutMs
    return withRetry(request, () => this.isClosed, restores ? this.restore : undefined, ms, this.#reconnectFailure)
  }
}

/** The parts of a tombstone's subject. It is in the stream of outcomes, and expires like them. */
function tombstoneSubjectParts(kind: RemovalKind, seq: string): string[] {
  return ['fading', `=${kind}`, seq]
}

/** The message that this one was meant to follow; see {@link Messages.storeAfter}. */
export function getAfterSequence(headers: MsgHdrs | undefined): number {
  return Number(headers?.get(afterHeader) || 0)
}

/**
 * Repeats a request while the server is away.
 *
 * @param restore creates missing streams
 * @throws TelepathineError `ERR_QUEUE` by rejection after a permanent error, or after `ms`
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
    // Before a repair as well: a server up to 2.9 removes the files of a deleted stream in the background. Those of a
    // new stream with the same name would be gone too.
    await sleep(refSystemTimers, retryDelayMs)
    await repair?.()
  }
}
