import { refSystemTimers } from '../../common/async/timers.js'
import { raceTimeout } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import type { BrokerClient } from './broker.js'
import type { BrokerConnection } from './connection.js'
import { randomId } from './header.js'
import { parseArgumentMismatch } from './channel-error.js'

const log = createDebug('telepathine:queue')

/** How long a declaration may take. Since RabbitMQ 4.0, the broker looks for a node that is down for a minute. */
const declareTimeoutMs = 5_000
/** The argument of a key's queue that contains the id of the job. */
const jobIdArgument = 'x-dead-letter-routing-key'

/**
 * Decides which of several jobs with the same key is valid.
 *
 * Each job declares a queue for its key, with its own id as an argument. The broker refuses all declarations but the
 * first, as their arguments differ. So the queue is a register that can be written once, although it never contains a
 * message. (A queue with a maximum length of one would not do: messages that a consumer holds do not count.)
 *
 * The queue expires if it is not declared for as long as outcomes are kept. So it is declared again while its job is
 * held, and when the job is settled.
 *
 * The queues are declared without a type, as earlier releases did. A virtual host may make them quorum queues.
 */
export class JobKeys {
  readonly #broker: BrokerClient
  readonly #queueName: (token: string) => string
  /** A queue that is known to work. */
  readonly #healthyQueue: string
  readonly #keepMs: number

  constructor(broker: BrokerClient, queueName: (token: string) => string, healthyQueue: string, keepMs: number) {
    this.#broker = broker
    this.#queueName = queueName
    this.#healthyQueue = healthyQueue
    this.#keepMs = keepMs
  }

  /** Whether a job with this key exists, or has an outcome. */
  isKnown(token: string): Promise<boolean> {
    return this.#broker.withRetry(async (connection) => {
      const { queues } = connection
      const queue = this.#queueName(token)
      // any declaration would renew the queue, and keep the key known for longer
      const isDeliverable = await connection.isDeliverable(queue, this.#healthyQueue)
      if (isDeliverable !== undefined) return isDeliverable
      // a queue that a crash has destroyed never expires, so it is created again for the same job
      if (!(await queues.isDeclared(queue))) return false
      const jobId = await this.#register(connection, queue, randomId())
      await queues.delete(queue)
      if (jobId !== undefined) await this.#register(connection, queue, jobId)
      return jobId !== undefined
    })
  }

  /**
   * Whether this job is the valid one, which it becomes if there is none. Undefined while the broker cannot answer, as
   * the node with the queue may be down.
   */
  claim(token: string, jobId: string): Promise<boolean | undefined> {
    return this.#broker.withRetry(async (connection) => {
      const ownerId = await raceTimeout(
        refSystemTimers,
        declareTimeoutMs,
        this.#register(connection, this.#queueName(token), jobId),
      )
      return ownerId === undefined ? undefined : ownerId === jobId
    })
  }

  /**
   * Declares the queue for a job. Resolves to the id of the job for which it was declared first. Adopts arguments in
   * which the existing queue differs, such as a type or another time to expire.
   */
  async #register(connection: BrokerConnection, queue: string, jobId: string): Promise<string | undefined> {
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
