import { refSystemTimers } from '../../common/async/timers.js'
import { raceTimeout } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import type { BrokerClient } from './broker.js'
import type { BrokerConnection } from './connection.js'
import { randomId } from './header.js'
import { parseArgumentMismatch } from './channel-error.js'

const log = createDebug('telepathine:queue')

/**
 * Timeout for declaring an idempotency key's queue. Since RabbitMQ 4.0, the broker keeps trying for a minute if the
 * queue's node is down.
 */
const declareTimeoutMs = 5_000
/** The queue argument that is repurposed to store the ID of the job that owns an idempotency key. */
const jobIdArgument = 'x-dead-letter-routing-key'

/**
 * Decides which of several jobs with the same idempotency key owns that key.
 *
 * Each job declares a queue for its key, with its own ID as an argument. The broker rejects every declaration but the
 * first, because their arguments differ. The queue therefore acts as a write-once register, although it never contains
 * a message. (A queue with a maximum length of one wouldn't work, because unacknowledged messages don't count toward
 * the length.)
 *
 * The queue's TTL equals the retention time for outcomes, and each declaration resets it. It is therefore redeclared
 * while its job is held, and when the job is settled.
 *
 * The queues are declared without a type, because RabbitMQ rejects a declaration whose type differs from that of the
 * existing queue. A virtual host's default type can therefore make them quorum queues.
 */
export class IdempotencyKeys {
  readonly #broker: BrokerClient
  readonly #queueName: (token: string) => string
  /** The name of a queue that is known to work. Probing it distinguishes a broken key queue from a slow broker. */
  readonly #healthyQueue: string
  readonly #keepMs: number

  constructor(broker: BrokerClient, queueName: (token: string) => string, healthyQueue: string, keepMs: number) {
    this.#broker = broker
    this.#queueName = queueName
    this.#healthyQueue = healthyQueue
    this.#keepMs = keepMs
  }

  /**
   * Whether a job owns this idempotency key. A job claims its key only when a consumer receives it and it is due, so
   * the key of a job that is still waiting for its first delivery isn't taken.
   */
  isKnown(token: string): Promise<boolean> {
    return this.#broker.withRetry(async (connection) => {
      const { queues } = connection
      const queue = this.#queueName(token)
      // Probe with a message, because any declaration would reset the queue's TTL and extend the key's lifetime.
      const isDeliverable = await connection.probeQueue(queue, this.#healthyQueue)
      if (isDeliverable !== undefined) return isDeliverable
      // The key's queue didn't respond, so a crash may have destroyed it. Such a queue never expires, so recreate it
      // with the same owner.
      if (!(await queues.isDeclared(queue))) return false
      const jobId = await this.#declareKeyQueue(connection, queue, randomId())
      await queues.delete(queue)
      if (jobId !== undefined) await this.#declareKeyQueue(connection, queue, jobId)
      return jobId !== undefined
    })
  }

  /**
   * Claims an idempotency key for a job unless it already has an owner, and resolves to whether this job owns it.
   * Resolves to undefined if the broker can't tell, for example because the node that hosts the key's queue is down.
   */
  claim(token: string, jobId: string): Promise<boolean | undefined> {
    return this.#broker.withRetry(async (connection) => {
      const ownerId = await raceTimeout(
        refSystemTimers,
        declareTimeoutMs,
        this.#declareKeyQueue(connection, this.#queueName(token), jobId),
      )
      return ownerId === undefined ? undefined : ownerId === jobId
    })
  }

  /**
   * Declares an idempotency key's queue on behalf of a job, and resolves to the ID of the job that declared it first.
   * If the existing queue also differs in another argument, such as its type or TTL, the declaration is retried with
   * the existing value.
   */
  async #declareKeyQueue(connection: BrokerConnection, queue: string, jobId: string): Promise<string | undefined> {
    const args: Record<string, string | number | undefined> = {
      'x-expires': this.#keepMs,
      'x-dead-letter-exchange': '',
      [jobIdArgument]: jobId,
    }
    for (const corrected = new Set<string>(); ;) {
      const rejection = await connection.queues.tryRequest((channel) =>
        channel.assertQueue(queue, { durable: true, arguments: args }),
      )
      if (rejection === undefined) return jobId
      const mismatch = parseArgumentMismatch(rejection)
      if (mismatch?.name === jobIdArgument) return String(mismatch.value)
      if (mismatch === undefined || !('value' in mismatch) || corrected.has(mismatch.name)) {
        log('%s: %s', queue, rejection.message)
        return undefined
      }
      corrected.add(mismatch.name)
      args[mismatch.name] = mismatch.value
    }
  }
}
