import { setLongTimeout } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import type { Report } from '../../common/warnings.js'
import { getDispatcherInternals } from '../../work/dispatcher.js'
import { IncomingCall } from '../../work/server/incoming.js'
import { currentHandler } from '../../work/server/handler.js'
import { JobCall } from '../../work/jobs/job-call.js'
import type { Dispatcher, Handler, Withdraw } from '../../work/index.js'
import { durableAfterStartTag, startingTag } from '../../work/routing/adverts.js'
import { type AppCode, type VersionCatalog, VersionMissingError } from '../bundle/catalog.js'
import { mayOwnAddress } from './addresses.js'
import { CrashRecovery } from './crash-recovery.js'
import { RestartBackoff } from './restart-backoff.js'
import { AppRunner, type RunnerOptions, type RunnerHandlers } from './runner.js'
import type { TaskOptions } from '../tasks.js'
import { handoffTimeoutMs } from '../rollout/rollout.js'
import { maxErrorLength, type Standing, type Want } from '../rollout/app-state.js'

const log = createDebug('telepathine:apps')

/** The interface that an app host provides to its supervisors. */
export interface SupervisorDeps extends RunnerOptions {
  readonly work: Dispatcher
  readonly catalog: Pick<VersionCatalog, 'has' | 'getRunHistory' | 'resolveRequestedCode' | 'resolveEarlierCode'>
  /** How long running tasks have to finish when their app is stopped or replaced, in milliseconds. */
  readonly graceMs: number
  /**
   * Waits until the rollout allows this peer to start a deployed version, and resolves to whether it is the first peer
   * to try it. Rejects if the version failed on the first peer, or with the signal's reason.
   */
  waitForTurn(app: string, want: Want, signal: AbortSignal): Promise<boolean>
  /**
   * Whether the start command `want` has succeeded on any peer. If so, this peer retries when the app fails to start,
   * unless this peer rejected the app's code.
   */
  isProven(app: string, want: Want): boolean
  /** Publishes the app's new status. */
  publish(app: string, standing: Standing): void
  /** Called when the app sends a message that isn't a response to any task. */
  onEvent(app: string, value: unknown): void
  onOutput(app: string, line: string): void
  onWarning(warning: Report): void
  /** Called when this peer rejects the app's code. */
  onCodeRejected(app: string, error: Error): void
}

/** How long a new version must stay up on the canary (the first peer to try it) before it replaces the old version. */
const canaryUptimeMs = 1_000
/** Maximum number of earlier versions to try after a start command fails. */
const maxFallbackVersions = 3

/** The checks that a new process must pass before it is considered to be running. */
interface StartupChecks {
  /** Whether this peer is the first to try the version. If so, the process must stay up for `canaryUptimeMs`. */
  readonly isCanary: boolean
  readonly mustAcceptTasks: boolean
  /**
   * Whether the previous version accepted tasks. If so, the start fails when the new version exports a handler that
   * isn't receiving tasks.
   */
  readonly replacesWorker?: boolean
}

/** Thrown when a new version exports a handler, but still isn't accepting tasks after `handoffTimeoutMs`. */
class UnusedHandlerError extends TelepathineError {
  constructor(issue: string) {
    const remedy = 'To replace the version deliberately, run `telepathine stop` before `telepathine start`'
    super(
      'ERR_NO_WORKER',
      `it accepted no tasks within ${handoffTimeoutMs / 1_000} s, unlike the previous version: ${issue}. ${remedy}`,
    )
  }
}

/** Thrown when an app fails to start because another process holds its port or lock. */
class ResourceInUseError extends TelepathineError {
  constructor(cause: Error) {
    super('ERR_DRAINING', cause.message, { cause })
  }
}

/** Returns the name of the service through which an app receives its tasks. */
export function appServiceName(app: string): string {
  return `apps/${app}`
}

/**
 * Manages one app on this peer. Applies the latest start or stop command, one async step at a time, and publishes the
 * app's status. A new version is started before the old one is stopped, so the old version keeps running if the new one
 * fails before accepting tasks. If no version is running after a failure, the last version that ran is started.
 */
export class AppSupervisor {
  readonly app: string
  readonly #deps: SupervisorDeps
  readonly #crashRecovery: CrashRecovery
  #runner: AppRunner | undefined
  /** The code that the current runner is running. */
  #code: AppCode | undefined
  #withdrawCallback: Withdraw | undefined
  /** Whether this peer should advertise the app's service whenever the app is up. */
  #shouldOfferService = false
  /** Whether the app's service is advertised even though the app doesn't accept tasks yet. */
  #isAdvertisedAsStarting = false
  /** Whether the runner that preceded the current one accepted tasks. */
  #previousAcceptedTasks = false
  /** Replaced runners that are finishing their remaining tasks, mapped to their archive hashes. */
  readonly #drainingRunners = new Map<AppRunner, string | undefined>()
  /** One promise for each replaced runner or withdrawn service that is still finishing its tasks. */
  readonly #pendingStops = new Set<Promise<void>>()
  #desiredState: Want
  /** Whether this peer is selected to run the app. */
  #isSelected = false
  /** Why this peer can't run the app despite being selected. */
  #blockedReason: string | undefined
  /**
   * Whether `#runner` is running the code that the latest command requested. While this is false, the runner's state
   * must not be published as that command's result.
   */
  #isRunnerCurrent = false
  #status: Standing = {
    state: 'stopped',
    order: '',
    version: undefined,
    holds: undefined,
    error: undefined,
    tried: false,
  }
  #operationQueue: Promise<void> = Promise.resolve()
  #operationController: AbortController | undefined
  #backoff = new RestartBackoff()
  #cancelRetry: (() => void) | undefined

  constructor(app: string, want: Want, deps: SupervisorDeps) {
    this.app = app
    this.#deps = deps
    this.#desiredState = want
    this.#crashRecovery = new CrashRecovery({
      sharedRunner: () => this.#activeRunner,
      createRunner: () =>
        new AppRunner(
          this.#activeRunner.spec,
          deps,
          this.#createRunnerHandlers(() => undefined),
        ),
    })
  }

  get standing(): Standing {
    return this.#status
  }

  /** Whether the app should run on this peer, or is still running on it. */
  get isInUse(): boolean {
    return this.#isSelected || this.#runner !== undefined
  }

  /** The hash of the running app's archive, or undefined if there is none. */
  get archive(): string | undefined {
    return this.#code?.archive
  }

  /** Whether this peer is still running the app from the archive with this hash. */
  isArchiveInUse(archive: string): boolean {
    return (
      this.archive === archive ||
      [...this.#drainingRunners].some(([{ isBusy }, runnerArchive]) => isBusy && runnerArchive === archive)
    )
  }

  /** The app's process ID, or undefined if no process is running. */
  get pid(): number | undefined {
    return this.#runner?.pid
  }

  /**
   * Applies a new command, and aborts any work on the previous one. `blockedReason` explains why the app can't run on
   * this peer, and is published as a failure.
   */
  applyCommand(want: Want, { isChosen = false, blockedReason }: { isChosen?: boolean; blockedReason?: string }): void {
    const isSame =
      want.order === this.#desiredState.order &&
      want.hash === this.#desiredState.hash &&
      blockedReason === this.#blockedReason
    if (this.#operationController && isSame && isChosen === this.#isSelected) return this.#publishStoredHash()
    this.#desiredState = want
    this.#isSelected = isChosen
    this.#blockedReason = blockedReason
    this.#isRunnerCurrent = false
    this.#backoff = new RestartBackoff()
    // Reset the status, so that a caller that is waiting for this command doesn't mistake the previous status for the
    // command's result.
    const fresh = { order: want.order, error: blockedReason, tried: false }
    if (blockedReason !== undefined) this.#publishStatus({ ...fresh, state: 'failed' })
    else if (this.#shouldRun) this.#publishStatus({ ...fresh, state: 'starting' })
    this.#startOperation('superseded by another start or stop request', (signal) => this.#applyDesiredState(signal))
  }

  /** Stops accepting tasks. Stops the app once the running tasks have finished, or after `graceMs`. */
  async close(graceMs: number): Promise<void> {
    this.#cancelRetry?.()
    this.#operationController?.abort(new Error('the peer is stopping'))
    await this.#operationQueue
    await this.#drainAndStop(graceMs)
  }

  /** Stops all of the app's processes immediately. Their jobs return to the queue. */
  async stopNow(): Promise<void> {
    const runners = [...this.#drainingRunners.keys(), ...(this.#runner ? [this.#runner] : [])]
    await Promise.all([...runners, this.#crashRecovery].map((each) => each.stop()))
  }

  /** Aborts the async operation that is in progress, and calls `run` once that operation has finished. */
  #startOperation(reason: string, run: (signal: AbortSignal) => Promise<void>): void {
    this.#cancelRetry?.()
    this.#operationController?.abort(new Error(reason))
    const { signal } = (this.#operationController = new AbortController())
    this.#operationQueue = this.#operationQueue.then(() => (signal.aborted ? undefined : run(signal)))
  }

  get #shouldRun(): boolean {
    return this.#desiredState.run && this.#isSelected
  }

  /** Starts or stops the app. Never rejects, because failures are published as the status instead. */
  async #applyDesiredState(signal: AbortSignal): Promise<void> {
    const { order } = this.#desiredState
    try {
      if (this.#shouldRun) return await this.#startApp(signal)
      // Stop waiting for the remaining tasks if a new command arrives.
      await Promise.race([this.#drainAndStop(this.#deps.graceMs, signal), waitForAbort(signal)])
      if (signal.aborted || this.#blockedReason !== undefined) return
      this.#publishStatus({
        state: 'stopped',
        order,
        holds: this.#getStoredManifestHash(),
        error: undefined,
        tried: false,
      })
    } catch (error) {
      if (signal.aborted) return
      const { code, message } = error as NodeJS.ErrnoException
      // Publish the failure. If an old version is running, it keeps running.
      this.#publishStatus({ state: 'failed', order, error: message.slice(0, maxErrorLength) })
      if (code === 'ERR_DENIED') this.#deps.onCodeRejected(this.app, error as Error)
      await this.#recoverFromFailure(error, signal)
    }
  }

  /**
   * Recovers from a failed start command. If no version is running, falls back to an earlier version that has run
   * before. Also schedules a retry of the command if it could succeed later.
   */
  async #recoverFromFailure(failure: unknown, signal: AbortSignal): Promise<void> {
    if (!this.#runner) await this.#startEarlierVersion(signal)
    if (signal.aborted) return
    this.#cancelRetry = this.#deps.clock.after(this.#backoff.recordCrash(0), () => {
      const isDue = this.#shouldRetry(failure)
      this.#startOperation('the start is being retried', (next) =>
        isDue ? this.#applyDesiredState(next) : this.#recoverFromFailure(failure, next),
      )
    })
  }

  #shouldRetry(failure: unknown): boolean {
    if (failure instanceof VersionMissingError) return true
    // Each retry would stop a running older version, on the assumption that it holds the port or lock. If an older
    // version is running, retry only when the command has succeeded on some peer, which is checked below.
    if (failure instanceof ResourceInUseError && !this.#runner) return true
    return (failure as NodeJS.ErrnoException).code !== 'ERR_DENIED' && this.#deps.isProven(this.app, this.#desiredState)
  }

  async #startEarlierVersion(signal: AbortSignal): Promise<void> {
    const { catalog } = this.#deps
    for (const name of catalog
      .getRunHistory(this.app)
      .filter(({ hash }) => hash !== this.#desiredState.hash)
      .slice(0, maxFallbackVersions)) {
      try {
        const code = await catalog.resolveEarlierCode(this.app, name, signal)
        signal.throwIfAborted()
        this.#switchToRunner(await this.#launchRunner(code, { isCanary: false, mustAcceptTasks: false }, signal), code)
        return this.#publishStatus({ version: code.spec.version })
      } catch (error) {
        log('version %d of %s also failed to start: %s', name.version, this.app, error)
        if (signal.aborted) return
      }
    }
  }

  async #startApp(signal: AbortSignal): Promise<void> {
    const want = this.#desiredState
    const { catalog } = this.#deps
    // If the app was being stopped, start a new process, because its files may have changed.
    if (!this.#shouldOfferService) this.#retireRunner()
    if (want.hash !== undefined && !catalog.has(want.hash)) this.#publishStatus({ state: 'fetching' })
    const code = await catalog.resolveRequestedCode(this.app, want, this.#deps.isProven(this.app, want), signal)
    signal.throwIfAborted()
    const isSame =
      code.identity === this.#code?.identity && (code.archive !== undefined || !(await this.#runner?.isOutdated()))
    signal.throwIfAborted()
    const { state = 'stopped' } = this.#runner ?? {}
    if (isSame && state !== 'failed' && state !== 'stopped') {
      this.#isRunnerCurrent = true
      return this.#publishStatus({ state, holds: this.#getStoredManifestHash() })
    }
    let isCanary = false
    if (want.hash !== undefined) {
      this.#publishStatus({ state: 'ready', holds: this.#getStoredManifestHash() })
      isCanary = await this.#deps.waitForTurn(this.app, want, signal)
    }
    this.#publishStatus({ state: 'starting', tried: true })
    const replacesWorker = this.#runner?.hasAcceptedTasks ?? (isCanary && want.replacesWorker === true)
    const mustAcceptTasks = replacesWorker || this.#mustAcceptTasks(want, isCanary)
    const runner = await this.#launchRunner(code, { isCanary, mustAcceptTasks, replacesWorker }, signal)
    this.#switchToRunner(runner, code)
    this.#isRunnerCurrent = want === this.#desiredState
    this.#publishStatus({ version: code.spec.version })
    this.#handleStateChange(runner.state, runner.reason)
  }

  /**
   * Whether a new version must be ready for tasks before it is reported as running. This is required if the previous
   * version may have accepted tasks, so that a deploy doesn't leave them unserved.
   */
  #mustAcceptTasks({ hash }: Want, isFirst: boolean): boolean {
    if (this.#runner) return this.#runner.hasAcceptedTasks
    return isFirst && this.#deps.catalog.getRunHistory(this.app).some((name) => name.hash !== hash)
  }

  async #launchRunner(code: AppCode, checks: StartupChecks, signal: AbortSignal): Promise<AppRunner> {
    const runner: AppRunner = new AppRunner(
      code.spec,
      this.#deps,
      this.#createRunnerHandlers((state, reason) => {
        if (this.#runner === runner) this.#handleStateChange(state, reason)
      }),
    )
    const stop = (): void => void runner.stop()
    signal.addEventListener('abort', stop)
    try {
      await runner.start()
      if (checks.mustAcceptTasks) await runner.verifyStaysUp(handoffTimeoutMs, { untilReady: true })
      if (checks.replacesWorker && runner.handlerIssue !== undefined) throw new UnusedHandlerError(runner.handlerIssue)
      if (checks.isCanary) await runner.verifyStaysUp(canaryUptimeMs)
      signal.throwIfAborted()
      return runner
    } catch (error) {
      await runner.stop()
      if (signal.aborted || error instanceof UnusedHandlerError || !runner.isResourceInUse) throw error
      // Fail if an unrelated program is using the address, because stopping the old version wouldn't free it.
      if (!this.#runner || !(await mayOwnAddress(this.#runner.pid, runner.addressInUse)))
        throw new ResourceInUseError(error as Error)
    } finally {
      signal.removeEventListener('abort', stop)
    }
    // The two versions can't run side by side, so stop the old one and try again. If the new version still fails, the
    // old version is restarted.
    await this.#drainAndStop(this.#deps.graceMs, signal)
    signal.throwIfAborted()
    return this.#launchRunner(code, checks, signal)
  }

  /** Routes all new tasks to `runner`. The previous runner finishes the tasks that it already has. */
  #switchToRunner(runner: AppRunner, code: AppCode): void {
    const [before, after] = [this.#runner?.spec.config, code.spec.config]
    if (before?.concurrency !== after.concurrency || before.queue !== after.queue) this.#withdrawService()
    this.#previousAcceptedTasks = this.#runner?.hasAcceptedTasks === true
    this.#retireRunner()
    this.#runner = runner
    this.#code = code
    this.#offerService()
  }

  #createRunnerHandlers(onStateChange: RunnerHandlers['onStateChange']): RunnerHandlers {
    return {
      onStateChange,
      onEvent: (value) => this.#deps.onEvent(this.app, value),
      onOutput: (line) => this.#deps.onOutput(this.app, line),
      onWarning: (warning) => this.#deps.onWarning(warning),
    }
  }

  /**
   * The current runner.
   *
   * @throws TelepathineError `ERR_DRAINING` if the app isn't running, so that the task goes to another peer
   */
  get #activeRunner(): AppRunner {
    if (this.#runner) return this.#runner
    throw new TelepathineError('ERR_DRAINING', `${this.app} is no longer running on this peer`)
  }

  /** Lets the current runner finish its tasks and stop, so that another runner can take its place. */
  #retireRunner(): void {
    const runner = this.#runner
    if (!runner) return
    this.#drainingRunners.set(runner, this.archive)
    this.#runner = undefined
    this.#code = undefined
    this.#trackStop(runner.drainAndStop(this.#deps.graceMs).finally(() => this.#drainingRunners.delete(runner)))
  }

  #trackStop(ended: Promise<void>): void {
    this.#pendingStops.add(ended)
    void ended.finally(() => this.#pendingStops.delete(ended))
  }

  #offerService(): void {
    this.#shouldOfferService = true
    const { acceptsTasks, spec } = this.#activeRunner
    if (this.#isAdvertisedAsStarting === acceptsTasks) this.#withdrawService()
    this.#isAdvertisedAsStarting = !acceptsTasks
    const { concurrency, queue } = spec.config
    const { work } = this.#deps
    const handler: Handler = (input: unknown, call) => {
      const { streams, signal } = call
      const handling = currentHandler()
      const isPush = handling instanceof IncomingCall && handling.isPush
      const isJob = call instanceof JobCall
      const options = { streams, isPush, isJob, signal, emit: (value: unknown) => call.emit(value) }
      // A listener doesn't have to respond to a push, so shutdown can't tell whether it has finished.
      const context = this.#activeRunner.usesListener ? handling : undefined
      if (context !== undefined) getDispatcherInternals(work).router.port.shutdown.unconfirmableWork.add(context)
      return this.#runTask(input, options, isJob ? call.delivery.token : undefined)
    }
    this.#withdrawCallback ??= work.serve(appServiceName(this.app), handler, {
      concurrency,
      queue,
      // If the peer has a queue, the app also runs jobs from it.
      durable: work.hasQueue && acceptsTasks,
      tags: acceptsTasks ? [] : [startingTag, ...(work.hasQueue ? [durableAfterStartTag] : [])],
    })
  }

  /** Runs a task. If its runner is replaced while the task is still waiting, the task moves to the new runner. */
  async #runTask(input: unknown, options: TaskOptions, token: string | undefined): Promise<unknown> {
    for (;;) {
      const runner = this.#activeRunner
      try {
        // A call runs at most once, so only jobs are retried after a crash.
        return await (token === undefined ? runner.run(input, options) : this.#crashRecovery.run(token, input, options))
      } catch (error) {
        const isUnsent = error instanceof TelepathineError && error.code === 'ERR_DRAINING'
        if (!isUnsent || runner === this.#runner) throw error
      }
    }
  }

  /**
   * Updates the `holds` field of the published status while the app is stopped. Other peers need that field to find the
   * requested version, because they read only the start of the list of stored versions.
   */
  #publishStoredHash(): void {
    const holds = this.#getStoredManifestHash()
    if (this.#status.state === 'stopped' && holds !== this.#status.holds) this.#publishStatus({ holds })
  }

  /**
   * Returns the manifest hash of the requested version if this peer stores that version, so that other peers can
   * download it from here. Otherwise, returns undefined.
   */
  #getStoredManifestHash(): string | undefined {
    const { hash } = this.#desiredState
    return hash !== undefined && this.#deps.catalog.has(hash) ? hash : undefined
  }

  /** Handles a change in the current runner's state. */
  #handleStateChange(state: AppRunner['state'], reason?: string): void {
    if (this.#runner?.isRestartDelayed === true) this.#withdrawService()
    else if (state === 'running' && this.#shouldOfferService) this.#tryOfferService()
    if (this.#isRunnerCurrent) this.#publishStatus({ state, error: state === 'running' ? undefined : reason })
  }

  #tryOfferService(): void {
    try {
      this.#offerService()
    } catch (error) {
      // The dispatcher or the queue is shutting down.
      log('cannot serve %s: %s', this.app, error)
    }
  }

  /**
   * Stops accepting tasks, and stops the app once its running tasks have finished or after `graceMs`. If `resumeSignal`
   * aborts in the meantime, the app's process is left running.
   */
  async #drainAndStop(graceMs: number, resumeSignal?: AbortSignal): Promise<void> {
    this.#shouldOfferService = false
    this.#withdrawService()
    const cancel = setLongTimeout(this.#deps.clock, graceMs, () => void this.stopNow())
    resumeSignal?.addEventListener('abort', cancel)
    while (this.#pendingStops.size > 0) await Promise.all(this.#pendingStops)
    cancel()
    if (resumeSignal?.aborted === true) return
    const runner = this.#runner
    this.#runner = undefined
    this.#code = undefined
    await runner?.stop()
  }

  /** Stops accepting tasks. Running tasks continue. */
  #withdrawService(): void {
    const withdraw = this.#withdrawCallback
    this.#withdrawCallback = undefined
    if (withdraw) this.#trackStop(withdraw({ grace: Infinity }))
  }

  #getNotice({ state, version }: Standing): string | undefined {
    const runner = this.#runner
    if (state === 'failed') return runner && version === undefined ? 'its old process is still running' : undefined
    if (state !== 'running' || !runner || runner.acceptsTasks) return undefined
    return (
      runner.notice ??
      (this.#previousAcceptedTasks ? 'it is not accepting tasks yet, unlike the previous version' : undefined)
    )
  }

  #publishStatus(change: Partial<Standing>): void {
    const { notice: _, ...standing } = { ...this.#status, ...change }
    const notice = this.#getNotice(standing)
    this.#status = { ...standing, ...(notice !== undefined && { notice }) }
    this.#deps.publish(this.app, this.#status)
  }
}

/** Resolves when the signal aborts. */
function waitForAbort(signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => signal.addEventListener('abort', () => resolve(), { once: true }))
}
