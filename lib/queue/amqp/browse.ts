import type { ConfirmChannel, ConsumeMessage, Options } from 'amqplib'
import { deferred } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import { errorMessage } from '../../common/thrown.js'
import { type BrokerConnection, publishOnChannel } from './connection.js'
import { randomId, getRequeueCount } from './header.js'
import { markerPrefix } from './outcomes.js'
import { isNotFoundError } from './channel-error.js'

const log = createDebug('telepathine:queue')

/** Maximum time to wait for a message, including the time spent waiting for other readers to finish. */
const readIdleTimeoutMs = 15_000
/**
 * Every reader publishes marker messages to the queue (see {@link browse}). Once a marker is this old, other readers
 * treat it as abandoned and remove it. This must exceed any clock skew.
 */
const markerTtlSeconds = 600
/** Maximum total size of the messages that are being republished at one time, in bytes. */
const maxRepublishBytes = 64 << 20

/** Selects messages for {@link browse}. */
export interface BrowseOptions {
  /** Selects the messages to keep in memory. By default, all are kept. */
  readonly filter?: (message: ConsumeMessage) => boolean
  /** Maximum number of messages to keep in memory. */
  readonly limit?: number
  /** Called for each message that was kept in memory. Resolves to true to remove the message from the queue. */
  readonly shouldRemove?: (message: ConsumeMessage) => Promise<boolean>
}

/**
 * Reads all messages in a queue, in any order, and leaves them in the queue unless `shouldRemove` selects them.
 *
 * The queue has a single active consumer, so other readers wait until this reader closes its channel, which requeues
 * all messages. To track its progress, the reader publishes two empty marker messages. Receiving the first shows that
 * it has become the active consumer. Receiving the second completes the read, because the reader has then seen every
 * message, including any that the previous reader republished.
 */
export async function browse(
  connection: BrokerConnection,
  queue: string,
  options: BrowseOptions = {},
): Promise<ConsumeMessage[]> {
  const { filter = () => true, limit = Infinity, shouldRemove = async () => false } = options
  const messages: ConsumeMessage[] = []
  const [first, last] = [randomId(), randomId()].map((mark) => markerPrefix + mark) as [string, string]
  const reading = new ReadProgress(readIdleTimeoutMs, `${queue} is being read by other consumers`)
  const publish = (messageId: string): Promise<void> =>
    connection.publish('', queue, new Uint8Array(0), markerOptions(messageId))
  const republisher = new Republisher(queue, first)
  let channel: ConfirmChannel | undefined
  try {
    channel = await connection.openConfirmChannel(async (opened) => {
      opened.on('error', reading.fail)
      opened.on('close', () => reading.fail(new Error('the channel was closed')))
      await opened.consume(queue, (message) => {
        if (message === null) return reading.fail(new Error('the queue was deleted'))
        if (reading.isEnded || republisher.has(message)) return
        reading.resetIdleTimer()
        const { messageId, timestamp } = message.properties
        if (messageId === first || messageId === last) {
          opened.ack(message)
          if (messageId === last) reading.end()
          else publish(last).catch(reading.fail)
          return
        }
        const isMarker = String(messageId).startsWith(markerPrefix)
        if (!isMarker && messages.length < limit && filter(message)) messages.push(message)
        // Remove a marker only if it is old enough to have been abandoned. Other readers may still be waiting for newer
        // markers.
        else if (isMarker && Number(timestamp) <= nowSeconds() - markerTtlSeconds) opened.ack(message)
        else republisher.add(opened, message)
      })
    })
    await Promise.all([publish(first), reading.ended])
    let taken = 0
    for (const message of messages) {
      if (await shouldRemove(message)) {
        channel.ack(message)
        taken++
      } else {
        republisher.add(channel, message)
      }
    }
    const republished = await republisher.waitForAll()
    if (taken + republished > 0) await flushAcks(channel, queue)
    return messages
  } catch (error) {
    if (isNotFoundError(error)) return []
    throw error
  } finally {
    reading.end()
    // Closing the channel requeues all unacknowledged messages.
    await channel?.close().catch(() => undefined)
  }
}

/**
 * Waits until the acknowledgments already sent on a channel can no longer be lost. The broker forwards only a few
 * acknowledgments to the queue at a time, and drops the rest if the channel closes. A publisher confirm for a later
 * message proves that they have all been forwarded, so this function publishes a message that expires immediately.
 */
function flushAcks(channel: ConfirmChannel, queue: string): Promise<void> {
  return publishOnChannel(channel, queue, Buffer.alloc(0), { ...markerOptions(markerPrefix), expiration: '0' })
}

function markerOptions(messageId: string): { messageId: string; timestamp: number } {
  return { messageId, timestamp: nowSeconds() }
}

function nowSeconds(): number {
  return Math.floor(Date.now() / 1_000)
}

/**
 * Republishes browsed messages instead of requeuing them, so that browsing can't cause them to be deleted. A quorum
 * queue counts how often each message is requeued, and deletes the message once the count exceeds the delivery limit.
 * Declaring the queue with a high limit isn't enough, because a policy's `delivery-limit` overrides it.
 */
class Republisher {
  readonly #republishResults: Promise<boolean>[] = []
  readonly #queue: string
  readonly #readerId: string
  #inFlightBytes = 0

  constructor(queue: string, reader: string) {
    this.#queue = queue
    this.#readerId = reader
  }

  /** Whether this reader has already republished the message. */
  has({ properties: { headers } }: ConsumeMessage): boolean {
    return headers?.['reader'] === this.#readerId
  }

  /**
   * Republishes a message. Does nothing if the message has never been requeued, or if the messages in flight would then
   * exceed `maxRepublishBytes`.
   */
  add(channel: ConfirmChannel, message: ConsumeMessage): void {
    const {
      content,
      fields,
      properties: { messageId, timestamp, headers = {} },
    } = message
    if (getRequeueCount(message) === 0 || this.#inFlightBytes + content.length > maxRepublishBytes) return
    this.#inFlightBytes += content.length
    // Drop the broker's `x-` headers, because they contain the requeue count.
    const own = Object.fromEntries(Object.entries(headers).filter(([name]) => !name.startsWith('x-')))
    const options = { messageId, timestamp, headers: { ...own, reader: this.#readerId } } as Options.Publish
    const republish = async (): Promise<boolean> => {
      try {
        await publishOnChannel(channel, this.#queue, content, options)
        channel.ack({ fields } as ConsumeMessage)
        return true
      } catch (error) {
        // Republishing failed, so the broker will requeue the original message when the channel closes.
        log('%s: %s', this.#queue, errorMessage(error))
        return false
      } finally {
        this.#inFlightBytes -= content.length
      }
    }
    this.#republishResults.push(republish())
  }

  /** Resolves to the number of messages that were republished. */
  async waitForAll(): Promise<number> {
    return (await Promise.all(this.#republishResults)).filter(Boolean).length
  }
}

/** Tracks the progress of one {@link browse} call, and fails the call if no message arrives within the idle timeout. */
export class ReadProgress {
  /** Resolves when the read is complete. */
  readonly ended: Promise<void>
  /** Rejects {@link ReadProgress.ended}, unless it has already resolved. */
  readonly fail: (error: Error) => void
  isEnded = false
  readonly #resolve: () => void
  readonly #timer: NodeJS.Timeout

  /**
   * @param idleTimeoutMs the maximum time without progress
   * @param timeoutMessage the error message to use when the read times out
   */
  constructor(idleTimeoutMs: number, timeoutMessage: string) {
    const { promise, resolve, reject } = deferred()
    this.ended = promise
    // Prevents an unhandled rejection if the read fails before the caller awaits it.
    this.ended.catch(() => undefined)
    this.#resolve = resolve
    this.fail = reject
    this.#timer = setTimeout(() => reject(new Error(timeoutMessage)), idleTimeoutMs)
  }

  resetIdleTimer(): void {
    if (!this.isEnded) this.#timer.refresh()
  }

  end(): void {
    this.isEnded = true
    clearTimeout(this.#timer)
    this.#resolve()
  }
}
