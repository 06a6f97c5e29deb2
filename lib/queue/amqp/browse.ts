import type { ConfirmChannel, ConsumeMessage, Options } from 'amqplib'
import { deferred } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import { errorMessage } from '../../common/thrown.js'
import { type BrokerConnection, publishOnChannel } from './connection.js'
import { randomId, getRequeueCount } from './header.js'
import { markerPrefix } from './outcomes.js'
import { isNotFoundError } from './channel-error.js'

const log = createDebug('telepathine:queue')

/** Longest time without messages, while other readers have their turns. */
const readIdleTimeoutMs = 15_000
/** How long other readers' marks stay in the queue. Longer than clocks may differ. */
const markerTtlSeconds = 600
/** Limit of the messages that are being published again. */
const maxRepublishBytes = 64 << 20

/** Selects messages for {@link browse}. */
export interface BrowseOptions {
  /** Which messages to keep in memory; default all. */
  readonly filter?: (message: ConsumeMessage) => boolean
  /** How many of them to keep. */
  readonly limit?: number
  /** Called for each message that was kept. Resolves to true to remove the message from the queue. */
  readonly shouldRemove?: (message: ConsumeMessage) => Promise<boolean>
}

/**
 * Reads all messages of a queue, in any order, and leaves them there.
 *
 * The queue has a single active consumer: other readers wait until this one closes its channel, which returns all
 * messages to the queue. A reader publishes two marks. The first one shows that the reader is active. The last one ends
 * the read: the reader has then seen everything, including what the previous reader published again.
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
        reading.progress()
        const { messageId, timestamp } = message.properties
        if (messageId === first || messageId === last) {
          opened.ack(message)
          if (messageId === last) reading.end()
          else publish(last).catch(reading.fail)
          return
        }
        const isMarker = String(messageId).startsWith(markerPrefix)
        if (!isMarker && messages.length < limit && filter(message)) messages.push(message)
        // other readers need their marks, unless they are so old that their readers must be gone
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
    const republished = await republisher.settled()
    if (taken + republished > 0) await flush(channel, queue)
    return messages
  } catch (error) {
    if (isNotFoundError(error)) return []
    throw error
  } finally {
    reading.end()
    // returns all other messages to the queue
    await channel?.close().catch(() => undefined)
  }
}

/**
 * Waits until no acknowledgement can be lost any more. The broker forwards a few at a time, and forgets the others when
 * their channel closes. When it confirms a later message, they have been forwarded. That message expires at once.
 */
function flush(channel: ConfirmChannel, queue: string): Promise<void> {
  return publishOnChannel(channel, queue, Buffer.alloc(0), { ...markerOptions(markerPrefix), expiration: '0' })
}

function markerOptions(messageId: string): { messageId: string; timestamp: number } {
  return { messageId, timestamp: nowSeconds() }
}

function nowSeconds(): number {
  return Math.floor(Date.now() / 1_000)
}

/**
 * Messages that are published again instead of being returned. A quorum queue counts how often a message is returned,
 * and deletes it beyond the `delivery-limit` of a policy, which overrides the limit that the queue was declared with.
 */
class Republisher {
  readonly #pending: Promise<boolean>[] = []
  readonly #queue: string
  readonly #readerId: string
  #bytes = 0

  constructor(queue: string, reader: string) {
    this.#queue = queue
    this.#readerId = reader
  }

  /** Whether this reader has published the message again. */
  has({ properties: { headers } }: ConsumeMessage): boolean {
    return headers?.['reader'] === this.#readerId
  }

  /** Publishes a message again, unless it was never returned. */
  add(channel: ConfirmChannel, message: ConsumeMessage): void {
    const {
      content,
      fields,
      properties: { messageId, timestamp, headers = {} },
    } = message
    if (getRequeueCount(message) === 0 || this.#bytes + content.length > maxRepublishBytes) return
    this.#bytes += content.length
    // the broker's own headers contain the count of returns
    const own = Object.fromEntries(Object.entries(headers).filter(([name]) => !name.startsWith('x-')))
    const options = { messageId, timestamp, headers: { ...own, reader: this.#readerId } } as Options.Publish
    const republish = async (): Promise<boolean> => {
      try {
        await publishOnChannel(channel, this.#queue, content, options)
        channel.ack({ fields } as ConsumeMessage)
        return true
      } catch (error) {
        // the message is returned instead
        log('%s: %s', this.#queue, errorMessage(error))
        return false
      } finally {
        this.#bytes -= content.length
      }
    }
    this.#pending.push(republish())
  }

  /** Resolves to the number of messages that were published again. */
  async settled(): Promise<number> {
    return (await Promise.all(this.#pending)).filter(Boolean).length
  }
}

/** The progress of a read. It fails if no message arrives for a while. */
export class ReadProgress {
  /** Resolves when the read has ended. */
  readonly ended: Promise<void>
  /** Rejects {@link Reading.ended}, unless it has resolved. */
  readonly fail: (error: Error) => void
  isEnded = false
  readonly #resolve: () => void
  readonly #timer: NodeJS.Timeout

  /** @param silenceMs longest time without progress @param why the error message after that time */
  constructor(idleTimeoutMs: number, timeoutMessage: string) {
    const { promise, resolve, reject } = deferred()
    this.ended = promise
    // it may fail before the caller waits for it
    this.ended.catch(() => undefined)
    this.#resolve = resolve
    this.fail = reject
    this.#timer = setTimeout(() => reject(new Error(timeoutMessage)), idleTimeoutMs)
  }

  progress(): void {
    if (!this.isEnded) this.#timer.refresh()
  }

  end(): void {
    this.isEnded = true
    clearTimeout(this.#timer)
    this.#resolve()
  }
}
