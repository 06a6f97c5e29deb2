import { TelepathineError } from '../../common/errors.js'
import { dropOldest } from '../../common/pure/bounded.js'
import { type AppRunner, type Crash, ProcessLostError, UncaughtTaskError } from './runner.js'
import type { TaskOptions } from '../tasks.js'

/** Number of jobs whose crashes are remembered. Beyond, the oldest are forgotten. */
const maxCrashHistories = 10_000

/** Crashes of the app's process while a job ran in it. */
interface CrashHistory {
  readonly crashes: number
  /** The latest crash. */
  readonly crash: Crash
  /** Whether the job has caused a crash. */
  readonly isCause: boolean
}

/** Provides the app's processes to a {@link Recovery}. */
export interface CrashRecoveryOwner {
  /** The process that all tasks share. @throws TelepathineError `ERR_DRAINING` if the app no longer runs here */
  sharedRunner(): AppRunner
  /** A further process of the same app, not yet started. @throws TelepathineError as `shared` does */
  createRunner(): AppRunner
}

/**
 * Runs jobs of the queue in an app, and repeats them after a crash. All tasks of an app share one process, so a job
 * that ends it interrupts the others as well. Only the job that caused the crash fails and loses an attempt.
 *
 * If no error names the cause, each job that was running is a suspect. Suspects run one at a time, each in a process of
 * its own, until one of them ends it. A job that has caused a crash before, or was present at two, also runs in a
 * process of its own. Other tasks are then not interrupted by it a second time.
 */
export class CrashRecovery {
  readonly #owner: CrashRecoveryOwner
  /** By the token of the job. */
  readonly #histories = new Map<string, CrashHistory>()
  /** Resolves when the last of the jobs that run alone has ended. */
  #isolationQueue: Promise<unknown> = Promise.resolve()
  #waitingCount = 0
  /** The process of the job that runs alone. */
  #isolatedRunner: AppRunner | undefined

  constructor(owner: CrashRecoveryOwner) {
    this.#owner = owner
  }

  /**
   * Runs a job and resolves to the answer.
   *
   * @throws Error (by rejection) the error that the job threw; TelepathineError as {@link AppRunner.run} does:
   * `ERR_PEER_LOST` only if the job itself ended the process, `ERR_DRAINING` if another peer should do the job
   */
  async run(token: string, input: unknown, options: TaskOptions): Promise<unknown> {
    for (;;) {
      const needsIsolation = this.#needsIsolation(token)
      try {
        const value = needsIsolation
          ? await this.#runIsolated(token, input, options)
          : await this.#owner.sharedRunner().run(input, options)
        if (value !== noLongerSuspected) {
          this.#histories.delete(token)
          return value
        }
      } catch (error) {
        if (!this.#shouldRetry(token, error, needsIsolation)) throw error
      }
    }
  }

  /** Ends the process of the job that runs alone. */
  async stop(): Promise<void> {
    await this.#isolatedRunner?.stop()
  }

  #needsIsolation(token: string): boolean {
    const history = this.#histories.get(token)
    // with one task at a time, every job runs alone
    if (this.#owner.sharedRunner().spec.config.concurrency === 1) return false
    return history !== undefined && (history.isCause || history.crashes > 1 || !history.crash.isCauseKnown)
  }

  async #runIsolated(token: string, input: unknown, options: TaskOptions): Promise<unknown> {
    // jobs that have caused a crash may fill half of the concurrency; suspected jobs are few, and need no limit
    const limit = Math.floor(this.#owner.sharedRunner().spec.config.concurrency / 2)
    if (this.#histories.get(token)?.isCause === true && this.#waitingCount >= limit) throw busyError()
    this.#waitingCount++
    const result = this.#isolationQueue.then(async () => {
      // another job may have turned out to cause the crash meanwhile
      if (!this.#needsIsolation(token)) return noLongerSuspected
      if (this.#owner.sharedRunner().state === 'stopped') throw stoppedError()
      if (options.signal.aborted) throw new TelepathineError('ERR_ABORTED', 'the job was returned to the queue')
      return this.#runInNewProcess(this.#owner.createRunner(), input, options)
    })
    this.#isolationQueue = result.catch(() => undefined)
    try {
      return await result
    } finally {
      this.#waitingCount--
    }
  }

  async #runInNewProcess(runner: AppRunner, input: unknown, options: TaskOptions): Promise<unknown> {
    this.#isolatedRunner = runner
    try {
      const isUp = await runner.start().then(
        () => true,
        () => false,
      )
      // an app that listens on a port or locks a file can run only once on a machine
      return await (isUp ? runner : this.#owner.sharedRunner()).run(input, options)
    } finally {
      this.#isolatedRunner = undefined
      await runner.stop()
    }
  }

  /** Records a failure, and returns whether to repeat the job. */
  #shouldRetry(token: string, error: unknown, wasIsolated: boolean): boolean {
    if (!(error instanceof ProcessLostError)) {
      if (error instanceof UncaughtTaskError) this.#recordCrash(token, { isCauseKnown: true }, { isCause: true })
      return false
    }
    const { crash, wasOnlyTask } = error
    // this peer ended the process, to stop or replace the app
    if (crash === undefined) return true
    const isCause = !crash.isCauseKnown && (wasOnlyTask || wasIsolated)
    this.#recordCrash(token, crash, { isCause })
    return !isCause
  }

  #recordCrash(token: string, crash: Crash, { isCause }: { isCause: boolean }): void {
    const before = this.#histories.get(token)
    if (isCause) {
      // this job caused the crash, so the other suspected jobs need not run alone
      crash.isCauseKnown = true
      if (before !== undefined) before.crash.isCauseKnown = true
    }
    this.#histories.delete(token)
    this.#histories.set(token, {
      crashes: (before?.crashes ?? 0) + 1,
      crash,
      isCause: isCause || before?.isCause === true,
    })
    dropOldest(this.#histories, maxCrashHistories)
  }
}

/** Returned instead of an answer if a job no longer has to run alone. */
const noLongerSuspected = Symbol('cleared')

function stoppedError(): TelepathineError {
  return new TelepathineError('ERR_DRAINING', 'the app is stopped on this peer')
}

function busyError(): TelepathineError {
  return new TelepathineError('ERR_DRAINING', 'other jobs that crashed the app run first')
}
