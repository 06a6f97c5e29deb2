import type { ConsumerInfo } from '@nats-io/jetstream'
import { createDebug } from '../../common/debug.js'
import type { StreamClient, StoredMessage } from './messages.js'
import { decodeName, type QueueStreams } from './streams.js'

const log = createDebug('telepathine:queue')

/**
 * The header that marks the cleanup of stale jobs after the latest server restart as done. It is set on the message
 * that records the restart, on the `started` subject.
 */
const cleanupDoneHeader = 'Swept'

type StoredJob = Pick<StoredMessage, 'subject' | 'seq'>

/**
 * Removes stale jobs: finished jobs that reappear after the server was killed.
 *
 * The server stores an acknowledgment and the removal of its job separately. If only the acknowledgment survives, the
 * job stays in the stream but is never delivered. It would be counted as running, and would block its key forever.
 */
export class StaleJobCleaner {
  readonly #streamClient: StreamClient
  readonly #streams: QueueStreams
  /** Sequence number of the last job that was stored before the server started. */
  #lastSequenceBeforeStart = Promise.resolve(0)

  constructor(messages: StreamClient, streams: QueueStreams) {
    this.#streamClient = messages
    this.#streams = streams
  }

  /** Removes stale jobs in the background. If that fails, it is retried the next time any process connects. */
  onConnect(lastBeforeStart: Promise<number>): void {
    this.#lastSequenceBeforeStart = lastBeforeStart
    this.#removeStaleJobs(lastBeforeStart).catch((error: unknown) => log('leftovers: %O', error))
  }

  /**
   * Whether a job that is still in the stream is known to have been acknowledged. This detects stale jobs that the
   * background cleanup missed because their outcomes had expired.
   */
  async isAcknowledged({ subject, seq }: StoredJob): Promise<boolean> {
    if (seq > (await this.#lastSequenceBeforeStart)) return false
    return seq <= acknowledgedUpTo(await this.#streams.consumerInfo(decodeName(subject.split('.').at(-2) as string)))
  }

  async #removeStaleJobs(lastBeforeStart: Promise<number>): Promise<void> {
    const messages = this.#streamClient
    const upTo = await lastBeforeStart
    if (upTo === 0) return
    const started = await messages.last('leases', 'started')
    if (started?.headers.has(cleanupDoneHeader)) return
    for (const consumer of await this.#streams.listConsumers('jobs')) {
      for await (const job of this.#deliveredJobs(consumer, upTo)) {
        const isFinished = job.seq <= acknowledgedUpTo(consumer) || (await this.#isFinished(job))
        // After a reconnect, the same sequence number may belong to another job.
        if (this.#lastSequenceBeforeStart !== lastBeforeStart) return
        if (isFinished) await messages.remove('jobs', job.seq)
      }
    }
    if (started === undefined || this.#lastSequenceBeforeStart !== lastBeforeStart) return
    await messages.store(started.subject, started.data, { [cleanupDoneHeader]: '1' }, started.seq)
  }

  /**
   * Yields the jobs that a JetStream consumer has delivered but that are still in the stream, up to the sequence number
   * `upTo`.
   */
  async *#deliveredJobs({ config, delivered }: ConsumerInfo, upTo: number): AsyncGenerator<StoredJob> {
    const subject = this.#streamClient.subject('job', config.description ?? '', '*')
    // Skip consumers that belong to other applications.
    if (config.filter_subject !== subject) return
    const end = Math.min(upTo, delivered.stream_seq)
    for (let seq = 1; seq <= end;) {
      const job = await this.#streamClient.next('jobs', subject, seq)
      if (job === undefined || job.seq > end) return
      yield job
      seq = job.seq + 1
    }
  }

  /**
   * Whether a job is finished: it has an outcome, has become a dead letter, or has been followed by a later job with
   * the same token.
   */
  async #isFinished({ subject, seq }: StoredJob): Promise<boolean> {
    const messages = this.#streamClient
    const [service = '', token = ''] = subject.split('.').slice(-2)
    const [latest, outcome, letter] = await Promise.all([
      messages.last('jobs', 'job', service, token),
      messages.last('outcomes', 'outcome', token),
      messages.last('dead', 'dead', service, token),
    ])
    // A dead letter's `Job` header is the sequence number of the message that failed. If it is lower than `seq`, this
    // message is a retry of the dead letter, and isn't finished.
    return outcome !== undefined || (latest?.seq ?? 0) > seq || Number(letter?.headers.get('Job')) >= seq
  }
}

/**
 * Returns the sequence number up to which all jobs are certainly acknowledged. `ack_floor` isn't reliable for this,
 * because after NATS 2.9 restarts, a late acknowledgment can move it past a job that is still running.
 */
function acknowledgedUpTo({ num_ack_pending: unacknowledged, delivered }: ConsumerInfo): number {
  return unacknowledged === 0 ? delivered.stream_seq : 0
}
