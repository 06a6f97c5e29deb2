import { TelepathineError } from '../../common/errors.js'
import { dropOldest } from '../../common/pure/bounded.js'
import { type AppRunner, type Crash, ProcessLostError, UncaughtTaskError } from './runner.js'
import type { TaskOptions } from '../tasks.js'

/** Maximum number of jobs whose crash history is kept. The oldest entries are evicted first. */
const maxCrashHistories = 10_000

/** Records the crashes of the app's process that happened while a particular job was running. */
interface CrashHistory {
  readonly crashes: number
  /** The latest crash. */
  readonly crash: Crash
  /** Whether the job has caused a crash. */
  readonly isCause: boolean
}

/** Provides app processes to a {@link CrashRecovery}. */
export interface CrashRecoveryDeps {
  /**
   * Returns the runner that all tasks share.
   *
   * @throws TelepathineError `ERR_DRAINING` if the app is no longer running on this peer
   */
  sharedRunner(): AppRunner
  /** Creates an additional runner for the same app, without starting it. Throws the same errors as `sharedRunner`. */
  createRunner(): AppRunner
}

/**
 * Runs queued jobs in an app, and retries them after a crash. All of an app's tasks share one process, so a job that
 * crashes it also interrupts the others. Only the job that caused the crash fails and uses up an attempt.
 *
 * If no error identifies the cause, every job that was running is a suspect. Suspects are run one at a time, each in
 * its own process, until one of them crashes. A job that has caused a crash before, or was running during two crashes,
 * is also isolated, so that it doesn't interrupt other tasks again.
 */
export class CrashRecovery {
  readonly #deps: CrashRecoveryDeps
  /** The crash history of each job, keyed by job ID. */
  readonly #crashHistories = new Map<string, CrashHistory>()
  /** Resolves when the last job queued to run in isolation has finished. */
  #isolationQueue: Promise<unknown> = Promise.resolve()
  #isolationQueueLength = 0
  /** The runner for the job that is currently running in isolation. */
  #isolatedRunner: AppRunner | undefined

  constructor(deps: CrashRecoveryDeps) {
    this.#deps = deps
  }

  /**
   * Runs a job and resolves to its response.
   *
   * @throws Rejects with the error that the job threw, or with the same errors as {@link AppRunner.run}. The code is
   *   `ERR_PEER_LOST` only if the job itself crashed the process, and `ERR_DRAINING` if another peer should run the
   *   job.
   */
  async run(token: string, input: unknown, options: TaskOptions): Promise<unknown> {
    for (;;) {
      const needsIsolation = this.#needsIsolation(token)
      try {
        const value = needsIsolation
          ? await this.#runIsolated(token, input, options)
          : await this.#deps.sharedRunner().run(input, options)
        if (value !== isolationNotNeeded) {
          this.#crashHistories.delete(token)
          return value
        }
      } catch (error) {
        if (!this.#shouldRetry(token, error, needsIsolation)) throw error
      }
    }
  }

  /** Stops the process of the job that is running in isolation, if any. */
  async stop(): Promise<void> {
    await this.#isolatedRunner?.stop()
  }

  #needsIsolation(token: string): boolean {
    const history = this.#crashHistories.get(token)
    // With a concurrency of 1, every job is already isolated.
    if (this.#deps.sharedRunner().spec.config.concurrency === 1) return false
    return history !== undefined && (history.isCause || history.crashes > 1 || !history.crash.isCauseKnown)
  }

  async #runIsolated(token: string, input: unknown, options: TaskOptions): Promise<unknown> {
    // Jobs that are known to have caused a crash are rejected once the number of isolated jobs, running or waiting,
    // reaches half of the app's concurrency. Jobs that are only suspected of causing one are few, so they need no
    // limit.
    const limit = Math.floor(this.#deps.sharedRunner().spec.config.concurrency / 2)
    if (this.#crashHistories.get(token)?.isCause === true && this.#isolationQueueLength >= limit) throw busyError()
    this.#isolationQueueLength++
    const result = this.#isolationQueue.then(async () => {
      // Another job may have been identified as the cause in the meantime.
      if (!this.#needsIsolation(token)) return isolationNotNeeded
      if (this.#deps.sharedRunner().state === 'stopped') throw stoppedError()
      if (options.signal.aborted) throw new TelepathineError('ERR_ABORTED', 'the job was returned to the queue')
      return this.#runInNewProcess(this.#deps.createRunner(), input, options)
    })
    this.#isolationQueue = result.catch(() => undefined)
    try {
      return await result
    } finally {
      this.#isolationQueueLength--
    }
  }

  async #runInNewProcess(runner: AppRunner, input: unknown, options: TaskOptions): Promise<unknown> {
    this.#isolatedRunner = runner
    try {
      const isUp = await runner.start().then(
        () => true,
        () => false,
      )
      // If the new process failed to start, use the shared one. An app that listens on a port or locks a file can't run
      // twice on one machine.
      return await (isUp ? runner : this.#deps.sharedRunner()).run(input, options)
    } finally {
      this.#isolatedRunner = undefined
      await runner.stop()
    }
  }

  /** Records a failure, and returns whether to retry the job. */
  #shouldRetry(token: string, error: unknown, wasIsolated: boolean): boolean {
    if (!(error instanceof ProcessLostError)) {
      if (error instanceof UncaughtTaskError) this.#recordCrash(token, { isCauseKnown: true }, { isCause: true })
      return false
    }
    const { crash, wasOnlyTask } = error
    // This peer terminated the process in order to stop or replace the app.
    if (crash === undefined) return true
    const isCause = !crash.isCauseKnown && (wasOnlyTask || wasIsolated)
    this.#recordCrash(token, crash, { isCause })
    return !isCause
  }

  #recordCrash(token: string, crash: Crash, { isCause }: { isCause: boolean }): void {
    const before = this.#crashHistories.get(token)
    if (isCause) {
      // This job caused the crash, so the other suspects no longer need to be isolated.
      crash.isCauseKnown = true
      if (before !== undefined) before.crash.isCauseKnown = true
    }
    this.#crashHistories.delete(token)
    this.#crashHistories.set(token, {
      crashes: (before?.crashes ?? 0) + 1,
      crash,
      isCause: isCause || before?.isCause === true,
    })
    dropOldest(this.#crashHistories, maxCrashHistories)
  }
}

/** Returned instead of a response if a job no longer needs to run in isolation. */
const isolationNotNeeded = Symbol('cleared')

function stoppedError(): TelepathineError {
  return new TelepathineError('ERR_DRAINING', 'the app is stopped on this peer')
}

function busyError(): TelepathineError {
  return new TelepathineError('ERR_DRAINING', 'other jobs that crashed the app run first')
}
