/** Discards the dead letters for a job name in bulk. */
import type { DeadLetter, Engine, EngineLists } from '../../queue/engine.js'
import { rethrowAsMaybeExecuted } from '../../queue/failures.js'
import { parseDiscardOptions, checkName } from '../options.js'
import type { Discarded, DiscardOptions } from '../types.js'
import type { Cancellations } from './cancellations.js'
import { decodeJob } from './job.js'
import type { Clock } from '../../common/time/clock.js'
import { sleep } from '../../common/async/wait.js'
import { createRefTimers } from '../../common/async/timers.js'

/** The number of dead letters to read and discard at a time. */
const batchSize = 500
/** The maximum number of dead letters that a dry run reads. */
const maxDryRunCount = 10_000

type StoredDeadLetter = Pick<DeadLetter, 'token' | 'bytes'>

export class DeadLetterCleanup {
  readonly #engine: Engine
  readonly #cancellations: Cancellations
  readonly #clock: Clock

  constructor(engine: Engine, cancellations: Cancellations, clock: Clock) {
    this.#engine = engine
    this.#cancellations = cancellations
    this.#clock = clock
  }

  async discardAll(name: string, options: DiscardOptions): Promise<Discarded> {
    checkName('name', name, 'ERR_KEY')
    const { before, isDryRun } = parseDiscardOptions(options, this.#clock.wall())
    // A job from a newer release has no readable timestamp, so it never matches a `before` filter.
    const isMatch = ({ bytes }: StoredDeadLetter): boolean =>
      before === undefined || (decodeJob(bytes)?.enqueuedAt ?? Infinity) < before
    let [count, read] = [0, 0]
    const { lists } = this.#engine
    // Discard the newest dead letters first, so that those added in the meantime can't prolong the operation.
    const batches = lists === undefined ? this.#readBrokerBatches(name) : this.#readPages(lists, name, !isDryRun)
    try {
      for await (const letters of batches) {
        if (isDryRun && read >= maxDryRunCount) return { count, isCut: true }
        read += letters.length
        const tokens = letters.filter(isMatch).map(({ token }) => token)
        count += isDryRun ? tokens.length : await this.#cancellations.discardMany(tokens)
      }
    } catch (error) {
      if (read > 0 && !isDryRun) rethrowAsMaybeExecuted(error)
      throw error
    }
    return { count, isCut: false }
  }

  async *#readPages(
    lists: EngineLists,
    name: string,
    isNewestFirst: boolean,
  ): AsyncGenerator<readonly StoredDeadLetter[]> {
    for (let from: string | undefined; ;) {
      const { jobs, next } = await lists.page(name, 'dead', batchSize, from, { isNewestFirst })
      yield jobs
      if (next === undefined) return
      from = next
      // Yield to the event loop. A directory queue responds without asynchronous I/O, so reading many pages in a row
      // would block it.
      if (this.#clock.simulated === undefined) await sleep(createRefTimers(this.#clock), 0)
    }
  }

  /**
   * Reads dead letters from a message broker in batches. Brokers don't support pagination, so each request reads from
   * the start, and dead letters that were already seen are skipped.
   */
  async *#readBrokerBatches(name: string): AsyncGenerator<readonly StoredDeadLetter[]> {
    const seen = new Set<string>()
    for (let limit = maxDryRunCount; ;) {
      const letters = await this.#engine.dead(name, limit)
      const fresh = letters.filter(({ token }) => !seen.has(token))
      for (const { token } of fresh) seen.add(token)
      for (let at = 0; at < fresh.length; at += batchSize) yield fresh.slice(at, at + batchSize)
      // RabbitMQ counts duplicates toward the limit, so a list that is shorter than the limit might still be truncated.
      if (letters.length < limit / 2) return
      if (fresh.length <= limit / 2) limit *= 2
    }
  }
}
