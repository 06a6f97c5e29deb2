import type { Options } from 'amqplib'
import { createDebug } from '../../common/debug.js'
import type { OutcomeListener } from '../engine.js'
import { startWatch } from '../watch.js'
import type { BrokerClient } from './broker.js'
import type { BrokerConnection } from './connection.js'
import { claimPrefix, OutcomeCache } from './outcomes.js'
import { reportToAllPeers } from '../../common/warnings.js'

const log = createDebug('telepathine:queue')

const retryDelayMs = 200
/**
 * A stream message whose ID has this prefix records that a job was requeued, so that older copies of it are invalid.
 */
const supersededPrefix = 'over '

/**
 * The RabbitMQ stream that stores job outcomes. Any process that needs an outcome reads the stream from the start of
 * the `keep` period, and all processes see its messages in the same order.
 *
 * That order also decides which copy of a job is valid. A job can be in a queue twice for two reasons: the broker
 * crashed before confirming it, so the publish was retried, or the job was requeued and the old message wasn't
 * acknowledged in time. Before a process starts a job that may be a duplicate, it therefore writes a claim to this
 * stream, and the first claim wins.
 */
export class OutcomeStream {
  readonly #broker: BrokerClient
  readonly #queue: string
  readonly #keepMs: number
  readonly #options: Options.AssertQueue
  readonly #cache: OutcomeCache

  constructor(broker: BrokerClient, queue: string, keepMs: number) {
    this.#broker = broker
    this.#queue = queue
    this.#keepMs = keepMs
    this.#cache = new OutcomeCache(keepMs)
    this.#options = {
      arguments: {
        'x-queue-type': 'stream',
        'x-max-age': `${Math.ceil(keepMs / 1_000)}s`,
        'x-stream-max-segment-size-bytes': 16 << 20,
      },
    }
  }

  async declare(connection: BrokerConnection): Promise<void> {
    await connection.queues.ensure(this.#queue, this.#options)
  }

  /**
   * Warns if the stream's retention is shorter than the `keep` option. The broker can't change the retention of an
   * existing stream.
   */
  async checkRetention(): Promise<void> {
    const retention = await this.#broker
      .withRetry((connection) => connection.queues.getDifferingArgument(this.#queue, this.#options, 'x-max-age'))
      .catch(() => undefined)
    if (retention === undefined) return
    // RabbitMQ 4.3 responds with milliseconds, and earlier versions with the declared string, such as `60s`.
    const seconds = typeof retention === 'number' ? retention / 1_000 : Number.parseInt(retention, 10)
    if (seconds * 1_000 >= this.#keepMs) return
    const dropped = `RabbitMQ drops outcomes after ${seconds}s, the retention that ${this.#queue} was created with`
    const cause = `keep is ${this.#keepMs} ms, but ${dropped}`
    reportToAllPeers({ code: 'ERR_OPTION', subject: cause, cause, remedy: 'lower keep, or delete that stream' })
  }

  /** Stores a job's outcome. Storing an empty outcome revokes the job's previous outcome. */
  async store(token: string, outcome: Uint8Array): Promise<void> {
    await this.#broker.withRetry(async (connection) => {
      await this.declare(connection)
      await connection.publish('', this.#queue, outcome, { messageId: token })
    })
  }

  async outcome(token: string): Promise<Uint8Array | undefined> {
    return this.#broker.withRetry(async (connection) => {
      // Read to the end of the stream even if an outcome is cached, because it may have been revoked or replaced.
      await this.#catchUp(connection)
      return this.#cache.get(token)
    })
  }

  watch(token: string, listener: OutcomeListener): Promise<() => void> {
    return startWatch(this.#cache.watch(token, listener), this.outcome(token), listener)
  }

  /**
   * Records that a job has been requeued, which invalidates any remaining copies of its previous message. `revision` is
   * that message's ID from `getRevisionId`.
   */
  async markSuperseded(revision: string): Promise<void> {
    await this.store(`${supersededPrefix}${revision}`, Buffer.from('over'))
  }

  /**
   * Tries to make the message with this ID the one valid copy among those with the same `revision` (see
   * `getRevisionId`). Resolves to false if the job has since been requeued, or if a duplicate message was claimed
   * first.
   */
  async claim(revision: string, id: string): Promise<boolean> {
    await this.store(`${claimPrefix}${revision}`, Buffer.from(id))
    await this.#broker.withRetry((connection) => this.#catchUp(connection))
    const claim = this.#cache.get(`${claimPrefix}${revision}`)
    const isFirst = claim === undefined || Buffer.from(claim).toString() === id
    return isFirst && this.#cache.get(`${supersededPrefix}${revision}`) === undefined
  }

  /** Resumes reading after the connection or channel was lost, if any outcomes are being watched. */
  resume(): void {
    if (this.#broker.isClosed || !this.#cache.isWatched) return
    this.#broker
      .withRetry((connection) => this.#catchUp(connection))
      .catch((error: unknown) => {
        log('%O', error)
        setTimeout(() => this.resume(), retryDelayMs)
      })
  }

  close(): void {
    this.#cache.close()
  }

  /** Starts reading the stream if necessary, and resolves once all messages currently in it have been read. */
  async #catchUp(connection: BrokerConnection): Promise<void> {
    await connection.queues.declareOnce('outcomes', async () => {
      await this.declare(connection)
      await connection.openChannel(async (channel) => {
        channel.on('close', () => {
          connection.queues.invalidate('outcomes')
          if (this.#broker.isCurrentConnection(connection)) this.resume()
        })
        await channel.prefetch(1_000)
        this.#cache.resetForReplay()
        const since = Math.floor((Date.now() - this.#keepMs) / 1_000)
        await channel.consume(
          this.#queue,
          (message) => {
            if (message === null) {
              // The stream was restarted or moved to another node.
              channel.close().catch(() => undefined)
            } else {
              this.#cache.add(String(message.properties.messageId), message.content)
              channel.ack(message)
            }
          },
          { arguments: { 'x-stream-offset': { '!': 'timestamp', value: since } } },
        )
      })
    })
    await this.#cache.catchUp((id) => connection.publish('', this.#queue, new Uint8Array(0), { messageId: id }))
  }
}
