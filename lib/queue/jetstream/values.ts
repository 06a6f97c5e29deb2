import { randomBytes } from 'node:crypto'
import { TelepathineError } from '../../common/errors.js'
import { errorCodeOf } from '../../common/thrown.js'
import type { EngineValue, EngineValues } from '../engine.js'
import { ServerCode } from './codes.js'
import { getExpectedSequence, type CurrentMessage, type StreamClient } from './messages.js'
import { Semaphore } from '../../common/async/semaphore.js'
import { forEachInBatches, maxConcurrentRequests } from './requests.js'
import { encodeName, decodeLastSegment, type QueueStreams } from './streams.js'

/**
 * The message format version. A message consists of a version byte, a byte that is 1 for a removal, a random ID and the
 * value.
 */
const messageFormatVersion = 1
const headerBytes = 14
/** Maximum number of concurrent calls. Additional calls would only queue up at the server until they timed out. */
const maxConcurrentCalls = 256
/**
 * Maximum attempts to publish one write. A write is retried if it conflicts with a message that didn't change the
 * value's revision.
 */
const maxPublishAttempts = 100

/**
 * Stores each value as the last message on a NATS subject, with the sequence number as its revision. Writes use
 * compare-and-set; see `storeAfter` in `messages.ts`. A removal is also a message, so that it can be conditional too.
 * With replicas, all reads go to the stream's leader.
 */
export class StreamValues implements EngineValues {
  readonly #streamClient: StreamClient
  readonly #streams: QueueStreams
  readonly #semaphore = new Semaphore({ maxHolders: maxConcurrentCalls })

  constructor(messages: StreamClient, streams: QueueStreams) {
    this.#streamClient = messages
    this.#streams = streams
  }

  get(group: string, key: string): Promise<EngineValue | undefined> {
    return this.#runThrottled(async () => decodeMessage(await this.#readCurrent(this.#subject(group, encodeName(key)))))
  }

  all(group: string): Promise<Map<string, EngineValue>> {
    return this.#runThrottled(async () => {
      const values = new Map<string, EngineValue>()
      await forEachInBatches(
        await this.#streamClient.subjects('values', this.#subject(group, '*')),
        async (subject) => {
          const value = decodeMessage(await this.#readCurrent(subject))
          if (value !== undefined) values.set(decodeLastSegment(subject), value)
        },
      )
      return values
    })
  }

  /**
   * Resolves to one page of a group's keys. NATS can't list a range of subjects, so each page requests all subjects of
   * the group. Each value is read too, because removed values keep their subjects.
   */
  keys(group: string, after: string, limit: number): Promise<string[]> {
    return this.#runThrottled(async () => {
      const start = this.#subject(group, encodeName(after))
      const all = await this.#streamClient.subjects('values', this.#subject(group, '*'))
      const subjects = all.filter((subject) => after === '' || subject > start).sort()
      const keys: string[] = []
      for (let at = 0; at < subjects.length && keys.length < limit; at += maxConcurrentRequests) {
        const batch = subjects.slice(at, at + maxConcurrentRequests)
        const values = await Promise.all(batch.map(async (subject) => decodeMessage(await this.#readCurrent(subject))))
        keys.push(...batch.filter((_, i) => values[i] !== undefined).map(decodeLastSegment))
      }
      return keys.slice(0, limit)
    })
  }

  replace(group: string, key: string, revision: number, bytes: Uint8Array | undefined): Promise<number | undefined> {
    return this.#runThrottled(() => this.#replace(this.#subject(group, encodeName(key)), revision, bytes))
  }

  async #replace(subject: string, revision: number, bytes: Uint8Array | undefined): Promise<number | undefined> {
    // When creating a value, check first that it doesn't exist. A replicated stream stores such writes unconditionally,
    // so repeated conflicting attempts would push the current value out of the subject's history.
    const readsFirst = revision === 0 && (bytes === undefined || this.#streamClient.isReplicated)
    for (let tries = 0; tries < maxPublishAttempts; tries++) {
      let after = revision
      if (tries > 0 || readsFirst) {
        const current = await this.#readCurrent(subject)
        if ((decodeMessage(current)?.revision ?? 0) !== revision) return undefined
        if (revision === 0 && bytes === undefined) return 0
        after = current.last
      }
      const seq = await this.#compareAndSet(subject, encodeMessage(bytes), after)
      if (seq !== undefined) return bytes === undefined ? 0 : seq
    }
    throw new TelepathineError('ERR_QUEUE', `JetStream rejected a value ${maxPublishAttempts} times`)
  }

  /**
   * Publishes a message, provided that the last message on its subject has the sequence number `after`. Resolves to the
   * new message's sequence number, or to undefined on a conflict. Rejects if the result can't be determined.
   */
  async #compareAndSet(subject: string, message: Buffer, after: number): Promise<number | undefined> {
    const messages = this.#streamClient
    let tries = 0
    const seq = await messages.withRetry(() => {
      tries++
      return messages.storeAfterUnverified(subject, message, after).catch((error: unknown) => {
        if (errorCodeOf(error) !== ServerCode.wrongSequence) throw error
        return undefined
      })
    })
    if (seq === undefined ? tries === 1 : !messages.isReplicated) return seq
    // The result is uncertain, because an earlier attempt's response was lost or a cluster may have accepted several
    // concurrent writes. The first message that follows `after` is the winner, so check whether that message is this
    // write.
    const first = await messages.next('values', subject, after + 1)
    if (first === undefined || getExpectedSequence(first.header) !== after) {
      throw new TelepathineError('ERR_QUEUE', 'JetStream no longer shows whether a value was stored')
    }
    return message.subarray(0, headerBytes).equals(first.data.subarray(0, headerBytes)) ? first.seq : undefined
  }

  #runThrottled<T>(act: () => Promise<T>): Promise<T> {
    return this.#semaphore.run(async () => {
      await this.#streams.ensureOptionalStream('values')
      return act()
    })
  }

  #readCurrent(subject: string): Promise<CurrentMessage> {
    return this.#streamClient.current('values', subject)
  }

  #subject(group: string, token: string): string {
    return this.#streamClient.subject('value', encodeName(group), token)
  }
}

function encodeMessage(bytes: Uint8Array | undefined): Buffer {
  const head = [Uint8Array.of(messageFormatVersion, bytes === undefined ? 1 : 0), randomBytes(headerBytes - 2)]
  return Buffer.concat(bytes === undefined ? head : [...head, bytes])
}

/**
 * Decodes a stored value. Returns undefined if it is missing or was removed.
 *
 * @throws TelepathineError `ERR_QUEUE` if a later release stored the value
 */
function decodeMessage({ seq, data }: CurrentMessage): EngineValue | undefined {
  if (data === undefined) return undefined
  if (data[0] !== messageFormatVersion) {
    throw new TelepathineError('ERR_QUEUE', 'a later release of telepathine stored this value; upgrade this process')
  }
  // Copy the bytes, because posting a view to the peer's thread would clone the connection's whole buffer.
  return data[1] === 1 ? undefined : { revision: seq, bytes: new Uint8Array(data.subarray(headerBytes)) }
}
