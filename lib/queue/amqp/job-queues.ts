import type { BrokerClient } from './broker.js'
import type { BrokerConnection } from './connection.js'
import { encodeHeader, type JobHeader, randomId } from './header.js'
import { quorumOptions } from './queues.js'

/** Delays are steps in powers of two from this one on. The consumer waits for a rest that is shorter. */
export const minDelayStepMs = 64
const maxDelayStepMs = 2 ** 30

/** The queues where jobs wait for a consumer, or for their delay to end. */
export class JobQueues {
  readonly #broker: BrokerClient
  readonly #queueName: (suffix: string) => string

  constructor(broker: BrokerClient, queueName: (suffix: string) => string) {
    this.#broker = broker
    this.#queueName = queueName
  }

  /** Resolves to the name of a service's queue, which is created if it is missing. */
  async ensure(connection: BrokerConnection, service: string): Promise<string> {
    const queue = this.#queueName(`work.${service}`)
    await connection.queues.ensure(queue, quorumOptions)
    return queue
  }

  /** The services whose queues this connection knows, with their names. */
  knownQueues({ queues }: BrokerConnection): { service: string; queue: string }[] {
    const prefix = this.#queueName('work.')
    return queues.names
      .filter((queue) => queue.startsWith(prefix))
      .map((queue) => ({ service: queue.slice(prefix.length), queue }))
  }

  /**
   * Publishes a job to its queue, or to one where it waits for its delay.
   *
   * @param isDoubtful whether the job comes from a doubtful delivery, so that another consumer may publish it as well
   */
  async publish(
    { service, token, bytes }: { readonly service: string; readonly token: string; readonly bytes: Uint8Array },
    header: JobHeader,
    isPossibleRedelivery = false,
  ): Promise<void> {
    const { dueAt } = header
    await this.#broker.withRetry(async (connection, tries) => {
      // 0 makes the next delivery doubtful: an earlier try may have been stored although it was not confirmed
      const sent = isPossibleRedelivery || tries > 0 ? 0 : Date.now()
      const options = { messageId: token, headers: { ...encodeHeader(header), sent, mark: randomId() } }
      const queue = await this.ensure(connection, service)
      const remainingMs = dueAt - Date.now()
      if (remainingMs < minDelayStepMs) return connection.publish('', queue, bytes, options)
      const stepMs = Math.min(2 ** Math.floor(Math.log2(remainingMs)), maxDelayStepMs)
      await connection.publish(await this.#ensureDelayExchange(connection, stepMs), queue, bytes, options)
    })
  }

  /**
   * Resolves to the name of an exchange that delays messages. It puts them into a queue where they expire after that
   * time. The broker then moves them to the queue in their routing key, which is that of their service.
   */
  async #ensureDelayExchange(connection: BrokerConnection, stepMs: number): Promise<string> {
    const name = this.#queueName(`later.${stepMs}`)
    await connection.queues.declareOnce(`later ${stepMs}`, async (channel) => {
      // the rest of a delay needs the shorter steps; all queues together take no longer to create than one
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
