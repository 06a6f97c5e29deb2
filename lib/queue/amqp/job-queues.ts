import type { BrokerClient } from './broker.js'
import type { BrokerConnection } from './connection.js'
import { encodeHeader, type JobHeader, randomId } from './header.js'
import { quorumOptions } from './queues.js'

/**
 * The delay of the shortest delay queue, in ms. A job's delay is split into steps that are powers of two, each with its
 * own queue, and the consumer waits out any remainder shorter than this.
 */
export const minDelayStepMs = 64
const maxDelayStepMs = 2 ** 30

/** The queues in which jobs wait for a consumer or for their delay to elapse. */
export class JobQueues {
  readonly #broker: BrokerClient
  readonly #queueName: (suffix: string) => string

  constructor(broker: BrokerClient, queueName: (suffix: string) => string) {
    this.#broker = broker
    this.#queueName = queueName
  }

  /** Creates the queue for a job name if it is missing, and resolves to the queue's name. */
  async ensureQueue(connection: BrokerConnection, service: string): Promise<string> {
    const queue = this.#queueName(`work.${service}`)
    await connection.queues.ensure(queue, quorumOptions)
    return queue
  }

  /** Returns the job queues that this connection knows about, each with its job name. */
  knownQueues({ queues }: BrokerConnection): { service: string; queue: string }[] {
    const prefix = this.#queueName('work.')
    return queues.queueNames
      .filter((queue) => queue.startsWith(prefix))
      .map((queue) => ({ service: queue.slice(prefix.length), queue }))
  }

  /**
   * Publishes a job to its queue, or to a delay queue if it isn't due yet.
   *
   * @param isPossibleRedelivery whether another consumer might hold a copy of the job, and might therefore publish it
   *   too
   */
  async publish(
    { service, token, bytes }: { readonly service: string; readonly token: string; readonly bytes: Uint8Array },
    header: JobHeader,
    isPossibleRedelivery = false,
  ): Promise<void> {
    const { dueAt } = header
    await this.#broker.withRetry(async (connection, tries) => {
      // The job can end up being published twice: another consumer might publish it too, or an earlier attempt might
      // have been stored but not confirmed. In those cases, set `sent` to 0, so that the receiver treats the message as
      // a possible redelivery.
      const sent = isPossibleRedelivery || tries > 0 ? 0 : Date.now()
      const options = { messageId: token, headers: { ...encodeHeader(header), sent, mark: randomId() } }
      const queue = await this.ensureQueue(connection, service)
      const remainingMs = dueAt - Date.now()
      if (remainingMs < minDelayStepMs) return connection.publish('', queue, bytes, options)
      const stepMs = Math.min(2 ** Math.floor(Math.log2(remainingMs)), maxDelayStepMs)
      await connection.publish(await this.#ensureDelayExchange(connection, stepMs), queue, bytes, options)
    })
  }

  /**
   * Resolves to the name of an exchange that delays messages by `stepMs`. The exchange routes them to a queue where
   * they expire after that time. The broker then moves each message to the job queue named by its routing key.
   */
  async #ensureDelayExchange(connection: BrokerConnection, stepMs: number): Promise<string> {
    const name = this.#queueName(`later.${stepMs}`)
    await connection.queues.declareOnce(`later ${stepMs}`, async (channel) => {
      // Also create the queues for all shorter delays, because the job passes through them for the rest of its delay.
      // Creating them together takes no longer than creating one.
      const shorter = stepMs > minDelayStepMs ? this.#ensureDelayExchange(connection, stepMs / 2) : undefined
      const own = connection.queues.ensure(name, {
        messageTtl: stepMs,
        deadLetterExchange: '',
        arguments: {
          ...quorumOptions.arguments,
          'x-dead-letter-strategy': 'at-least-once',
          'x-overflow': 'reject-publish',
        },
      })
      await Promise.all([shorter, own])
      await channel.bindQueue(name, name, '')
    })
    return name
  }
}
