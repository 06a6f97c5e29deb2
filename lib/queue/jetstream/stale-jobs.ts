import type { ConsumerInfo } from '@nats-io/jetstream'
import { createDebug } from '../../common/debug.js'
import type { StreamClient, StoredMessage } from './messages.js'
import { decodeName, type Streams } from './streams.js'

const log = createDebug('telepathine:queue')

/** On the message `started`, once a process has removed the leftovers of that start. */
const sweptHeader = 'Swept'

type StoredJob = Pick<StoredMessage, 'subject' | 'seq'>

/**
 * Finished jobs that a killed server has brought back.
 *
 * The server stores an acknowledgement and the removal of its job separately. If only the acknowledgement survives, the
 * job stays in the stream and is never delivered. It would count as running, and block its key for ever.
 */
export class StaleJobCleaner {
  readonly #messages: StreamClient
  readonly #streams: Streams
  /** Sequence number of the last job that was stored before the server started. */
  #lastSequenceBeforeStart = Promise.resolve(0)

  constructor(messages: StreamClient, streams: Streams) {
    this.#messages = messages
    this.#streams = streams
  }

  /** Removes leftovers in the background. If that fails, the next connection of any process tries again. */
  onConnect(lastBeforeStart: Promise<number>): void {
    this.#lastSequenceBeforeStart = lastBeforeStart
    this.#sweep(lastBeforeStart).catch((error: unknown) => log('leftovers: %O', error))
  }

  /** Whether a job is certain to be acknowledged. Finds leftovers whose outcome had expired before the sweep. */
  async isAcknowledged({ subject, seq }: StoredJob): Promise<boolean> {
    if (seq > (await this.#lastSequenceBeforeStart)) return false
    return seq <= acknowledgedUpTo(await this.#streams.consumerInfo(decodeName(subject.split('.').at(-2) as string)))
  }

  async #sweep(lastBeforeStart: Promise<number>): Promise<void> {
    const messages = this.#messages
    const upTo = await lastBeforeStart
    if (upTo === 0) return
    const started = await messages.last('leases', 'started')
    if (started?.headers.has(sweptHeader)) return
    for (const consumer of await this.#streams.listConsumers('jobs')) {
      for await (const job of this.#deliveredJobs(consumer, upTo)) {
        const isFinished = job.seq <= acknowledgedUpTo(consumer) || (await this.#isFinished(job))
        // after a reconnect, the same sequence number may belong to another job
        if (this.#lastSequenceBeforeStart !== lastBeforeStart) return
        if (isFinished) await messages.remove('jobs', job.seq)
      }
    }
    if (started === undefined || this.#lastSequenceBeforeStart !== lastBeforeStart) return
    await messages.store(started.subject, started.data, { [sweptHeader]: '1' }, started.seq)
  }

  /** The jobs in the stream that a consumer has delivered, up to a sequence number. */
  async *#deliveredJobs({ config, delivered }: ConsumerInfo, upTo: number): AsyncGenerator<StoredJob> {
    const subject = this.#messages.subject('job', config.description ?? '', '*')
    // the consumer of another program
    if (config.filter_subject !== subject) return
    const end = Math.min(upTo, delivered.stream_seq)
    for (let seq = 1; seq <= end;) {
      const job = await this.#messages.next('jobs', subject, seq)
      if (job === undefined || job.seq > end) return
      yield job
      seq = job.seq + 1
    }
  }

  /** Whether an outcome, a dead letter or a later job with the same token has replaced a job. */
  async #isFinished({ subject, seq }: StoredJob): Promise<boolean> {
    const messages = this.#messages
    const [service = '', token = ''] = subject.split('.').slice(-2)
    const [latest, outcome, letter] = await Promise.all([
      messages.last('jobs', 'job', service, token),
      messages.last('outcomes', 'outcome', token),
      messages.last('dead', 'dead', service, token),
    ])
    // a job that is being revived is later than its dead letter
    return outcome !== undefined || (latest?.seq ?? 0) > seq || Number(letter?.headers.get('Job')) >= seq
  }
}

/** `ack_floor` is no proof: after a restart of 2.9, a late acknowledgement can move it past a job that still runs. */
function acknowledgedUpTo({ num_ack_pending: unacknowledged, delivered }: ConsumerInfo): number {
  return unacknowledged === 0 ? delivered.stream_seq : 0
}
