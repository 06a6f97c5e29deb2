import { raceTimeout } from '../common/async/wait.js'
import { type Clock } from '../common/time/clock.js'
import { TelepathineError } from '../common/errors.js'

/** The caller's options for a task. */
export interface TaskOptions {
  /** Whether the caller accepts multiple responses. If not, the first response completes the task. */
  readonly streams: boolean
  /** Whether nobody reads the response. */
  readonly isPush?: boolean
  /** Whether the task is a background job, whose generator can yield progress without returning a result. */
  readonly isJob?: boolean
  /** Aborts when the caller no longer needs the task. */
  readonly signal: AbortSignal
  /** Sends one streamed response to the caller. Rejects if too many responses are unread. */
  readonly emit: (value: unknown) => Promise<void>
}

interface RunningTask {
  readonly id: number
  readonly options: TaskOptions
  readonly resolve: (value: unknown) => void
  readonly reject: (error: unknown) => void
  readonly abort: () => void
  /** Cancels the stream's idle timeout. */
  cancelIdle: (() => void) | undefined
  /** Resolves once every response so far has either been passed to the caller's stream or been rejected. */
  pendingEmit: Promise<void> | undefined
  isCancelled: boolean
}

/** Tracks an app's running tasks, and routes responses to them. Bounded by the app's concurrency. */
export class RunningTasks {
  readonly #tasks = new Map<number, RunningTask>()
  readonly #clock: Clock
  readonly #idleMs: number
  readonly #onCancel: (id: number, reason: 'idle' | 'aborted') => void
  #nextId = 1
  #onEmpty: (() => void) | undefined

  /**
   * @param idleMs a stream ends after this many milliseconds without another response. 0 disables the timeout.
   * @param onCancel called when the app can abandon a task. The reason is `idle` if the idle timeout ended its stream.
   */
  constructor(clock: Clock, idleMs: number, onCancel: (id: number, reason: 'idle' | 'aborted') => void) {
    this.#clock = clock
    this.#idleMs = idleMs
    this.#onCancel = onCancel
  }

  /** The IDs of the running tasks, oldest first. */
  get ids(): readonly number[] {
    return [...this.#tasks.keys()]
  }

  get count(): number {
    return this.#tasks.size
  }

  get isBusy(): boolean {
    return this.#tasks.size > 0
  }

  has(id: number): boolean {
    return this.#tasks.has(id)
  }

  /** Starts a task, using `send` to pass it to the app. Resolves to the response, or to the final value of a stream. */
  add(options: TaskOptions, send: (id: number) => void): Promise<unknown> {
    const aborted = (): TelepathineError => new TelepathineError('ERR_ABORTED', 'the caller gave up')
    if (options.signal.aborted) return Promise.reject(aborted())
    return new Promise((resolve, reject) => {
      const abort = (): void => this.#cancel(task, aborted())
      const task: RunningTask = {
        id: this.#nextId++,
        options,
        resolve,
        reject,
        abort,
        cancelIdle: undefined,
        pendingEmit: undefined,
        isCancelled: false,
      }
      this.#tasks.set(task.id, task)
      options.signal.addEventListener('abort', abort)
      send(task.id)
    })
  }

  /** Handles a response from the app. Responses to tasks that have already finished are dropped. */
  handleResponse(id: number, value: unknown): void {
    const task = this.#tasks.get(id)
    if (!task) return
    if (!task.options.streams) return this.end(id, value)
    task.cancelIdle?.()
    if (this.#idleMs > 0) task.cancelIdle = this.#clock.after(this.#idleMs, () => this.#endIfIdle(task))
    task.pendingEmit = (task.pendingEmit ?? Promise.resolve()).then(() => this.#emitResponse(task, value))
  }

  /**
   * Handles a value that a generator yielded. A generator is subject to backpressure from its caller, so the idle
   * timeout doesn't apply.
   */
  handleYield(id: number, value: unknown, onAccepted: () => void): void {
    const task = this.#tasks.get(id)
    if (!task) return
    task.pendingEmit = (task.pendingEmit ?? Promise.resolve())
      .then(() => (task.isCancelled ? undefined : task.options.emit(value).then(onAccepted)))
      .catch((error: unknown) => this.#cancel(task, error))
  }

  /** Completes a task. If one of a stream's responses couldn't be delivered, the task fails instead. */
  end(id: number, value: unknown): void {
    this.#settle(id, (task) => task.resolve(value))
  }

  fail(id: number, error: unknown): void {
    this.#settle(id, (task) => task.reject(error))
  }

  /** Resolves once no tasks are running, or after `graceMs`. */
  async waitUntilEmpty(graceMs: number): Promise<void> {
    if (this.#tasks.size === 0) return
    await raceTimeout(this.#clock, graceMs, new Promise<void>((resolve) => (this.#onEmpty = resolve)))
  }

  /**
   * Sends a streamed response to the caller. If the send is rejected immediately, the task is cancelled before this
   * method resolves. Otherwise, the caller could receive later responses with this one missing.
   */
  async #emitResponse(task: RunningTask, value: unknown): Promise<void> {
    if (task.isCancelled) return
    // The app can't be paused, so the task is cancelled if the caller reads too slowly.
    const pendingEmit = task.options.emit(value).catch((error: unknown) => this.#cancel(task, error))
    await Promise.race([pendingEmit, Promise.resolve()])
  }

  #settle(id: number, settle: (task: RunningTask) => void): void {
    const task = this.#remove(id)
    if (task?.pendingEmit) void task.pendingEmit.then(() => settle(task))
    else if (task) settle(task)
  }

  /**
   * Ends a stream whose idle timeout has expired. This is deferred until pending I/O has been read, because after a
   * stall, the timer can fire before a response that has already arrived is handled.
   */
  #endIfIdle(task: RunningTask): void {
    task.cancelIdle = this.#clock.soon(() => {
      this.#onCancel(task.id, 'idle')
      this.end(task.id, undefined)
    })
  }

  #cancel(task: RunningTask, error: unknown): void {
    task.isCancelled = true
    task.reject(error)
    // Remove the task first, because the callback inspects the running tasks.
    if (this.#remove(task.id)) this.#onCancel(task.id, 'aborted')
  }

  #remove(id: number): RunningTask | undefined {
    const task = this.#tasks.get(id)
    if (!task) return undefined
    this.#tasks.delete(id)
    if (this.#tasks.size === 0) this.#onEmpty?.()
    task.cancelIdle?.()
    task.options.signal.removeEventListener('abort', task.abort)
    return task
  }
}
