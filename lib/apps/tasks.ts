import { raceTimeout } from '../common/async/wait.js'
import { type Clock } from '../common/time/clock.js'
import { TelepathineError } from '../common/errors.js'

/** The caller's side of a task. */
export interface TaskOptions {
  /** Whether the caller accepts several answers. If not, the first one completes the task. */
  readonly streams: boolean
  /** Aborts when the caller no longer needs the task. */
  readonly signal: AbortSignal
  /** Unix time in milliseconds at which the caller gives up; undefined: never. */
  readonly deadline?: number | undefined
  /** Sends one of several answers to the caller. Rejects if too many are unread. */
  readonly emit: (value: unknown) => Promise<void>
}

interface RunningTask {
  readonly id: number
  readonly options: TaskOptions
  readonly resolve: (value: unknown) => void
  readonly reject: (error: unknown) => void
  readonly abort: () => void
  /** Cancels the timer that ends a silent stream. */
  cancelIdle: (() => void) | undefined
  /** Resolves once the stream's answers so far have been accepted or refused. */
  pendingEmit: Promise<void> | undefined
  isCancelled: boolean
}

/** The running tasks of an app. Assigns answers to them. Bounded by the app's concurrency. */
export class RunningTasks {
  readonly #tasks = new Map<number, RunningTask>()
  readonly #clock: Clock
  readonly #idleMs: number
  readonly #onCancel: (id: number, reason: 'idle' | 'aborted') => void
  #nextId = 1
  #onEmpty: (() => void) | undefined

  /**
   * @param idleMs milliseconds without a further answer that end a stream; 0: never
   * @param cancelled called for a task that the app can give up; `idle` if a pause has ended its stream
   */
  constructor(clock: Clock, idleMs: number, onCancel: (id: number, reason: 'idle' | 'aborted') => void) {
    this.#clock = clock
    this.#idleMs = idleMs
    this.#onCancel = onCancel
  }

  /** Identifiers of the running tasks, the oldest first. */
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

  /** Starts a task. `send` passes it to the app. Resolves to the answer, or for a stream to the value of its end. */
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

  /** Handles an answer of the app. An answer to a task that has ended is dropped. */
  handleResponse(id: number, value: unknown): void {
    const task = this.#tasks.get(id)
    if (!task) return
    if (!task.options.streams) return this.end(id, value)
    task.cancelIdle?.()
    if (this.#idleMs > 0) task.cancelIdle = this.#clock.after(this.#idleMs, () => this.#endIfIdle(task))
    task.pendingEmit = (task.pendingEmit ?? Promise.resolve()).then(() => this.#emit(task, value))
  }

  /** Handles a value of a generator, which waits for its caller. Silence does not end such a stream. */
  handleYield(id: number, value: unknown, onAccepted: () => void): void {
    const task = this.#tasks.get(id)
    if (!task) return
    task.pendingEmit = (task.pendingEmit ?? Promise.resolve())
      .then(() => (task.isCancelled ? undefined : task.options.emit(value).then(onAccepted)))
      .catch((error: unknown) => this.#cancel(task, error))
  }

  /** Keeps silence from ending a stream before its next answer. */
  suspendIdleTimeout(id: number): void {
    this.#tasks.get(id)?.cancelIdle?.()
  }

  /** Completes a task. A stream that has lost an answer fails instead. */
  end(id: number, value: unknown): void {
    this.#settle(id, (task) => task.resolve(value))
  }

  /** Fails a task. */
  fail(id: number, error: unknown): void {
    this.#settle(id, (task) => task.reject(error))
  }

  /** Resolves when no task runs, or after `graceMs`. */
  async done(graceMs: number): Promise<void> {
    if (this.#tasks.size === 0) return
    await raceTimeout(this.#clock, graceMs, new Promise<void>((resolve) => (this.#onEmpty = resolve)))
  }

  /** Resolves after a refusal that comes at once has taken effect, so that no later answer hides the gap. */
  async #emit(task: RunningTask, value: unknown): Promise<void> {
    if (task.isCancelled) return
    // the app cannot be paused, so a caller that reads too slowly loses the task
    const pendingEmit = task.options.emit(value).catch((error: unknown) => this.#cancel(task, error))
    await Promise.race([pendingEmit, Promise.resolve()])
  }

  #settle(id: number, settle: (task: RunningTask) => void): void {
    const task = this.#remove(id)
    if (task?.pendingEmit) void task.pendingEmit.then(() => settle(task))
    else if (task) settle(task)
  }

  /** If this process was held up, the timer fires before the waiting answers are read. */
  #endIfIdle(task: RunningTask): void {
    task.cancelIdle = this.#clock.soon(() => {
      this.#onCancel(task.id, 'idle')
      this.end(task.id, undefined)
    })
  }

  #cancel(task: RunningTask, error: unknown): void {
    task.isCancelled = true
    task.reject(error)
    // the callback reads the tasks, so this one must be gone by then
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
