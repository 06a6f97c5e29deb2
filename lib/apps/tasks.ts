import { delayMsMax } from '../common/clock.js'
import { TelepathineError } from '../gossip/errors.js'

/** The caller's side of a task. */
export interface TaskOptions {
  /** Whether the caller accepts several answers. If not, the first one completes the task. */
  readonly streams: boolean
  /** Aborts when the caller no longer needs the task. */
  readonly signal: AbortSignal
  /** Sends one of several answers to the caller. Rejects if too many are unread. */
  readonly emit: (value: unknown) => Promise<void>
}

interface Task {
  readonly id: number
  readonly options: TaskOptions
  readonly done: (value: unknown) => void
  readonly failed: (error: unknown) => void
  readonly abort: () => void
  idle: NodeJS.Timeout | undefined
}

/** The running tasks of an app. Assigns answers to them. Bounded by the app's concurrency. */
export class Tasks {
  readonly #tasks = new Map<number, Task>()
  readonly #idleMs: number
  readonly #cancelled: (id: number, isIdle: boolean) => void
  #nextId = 1
  #emptied: (() => void) | undefined

  /**
   * @param idleMs milliseconds without a further answer that end a stream; 0: never
   * @param cancelled called for a task that the app can give up; `isIdle` if a pause has ended its stream
   */
  constructor(idleMs: number, cancelled: (id: number, isIdle: boolean) => void) {
    this.#idleMs = idleMs
    this.#cancelled = cancelled
  }

  /** Identifiers of the running tasks, the oldest first. */
  get ids(): readonly number[] {
    return [...this.#tasks.keys()]
  }

  has(id: number): boolean {
    return this.#tasks.has(id)
  }

  /** Starts a task. `send` passes it to the app. Resolves to the answer, or for a stream to the value of its end. */
  add(options: TaskOptions, send: (id: number) => void): Promise<unknown> {
    const aborted = (): TelepathineError => new TelepathineError('ERR_ABORTED', 'the caller gave up')
    if (options.signal.aborted) return Promise.reject(aborted())
    return new Promise((done, failed) => {
      const abort = (): void => this.#cancel(task, aborted())
      const task: Task = { id: this.#nextId++, options, done, failed, abort, idle: undefined }
      this.#tasks.set(task.id, task)
      options.signal.addEventListener('abort', abort)
      send(task.id)
    })
  }

  /** Handles an answer of the app. An answer to a task that has ended is dropped. */
  answer(id: number, value: unknown): void {
    const task = this.#tasks.get(id)
    if (!task) return
    if (!task.options.streams) return this.end(id, value)
    clearTimeout(task.idle)
    if (this.#idleMs > 0) task.idle = setTimeout(() => this.#endIdle(task), this.#idleMs)
    // the app cannot be paused, so a caller that reads too slowly loses the task
    return void task.options.emit(value).catch((error: unknown) => this.#cancel(task, error))
  }

  /** Completes a task. */
  end(id: number, value: unknown): void {
    const task = this.#take(id)
    task?.done(value)
  }

  /** Fails a task. */
  fail(id: number, error: unknown): void {
    const task = this.#take(id)
    task?.failed(error)
  }

  /** Resolves when no task runs, or after `graceMs`. */
  async done(graceMs: number): Promise<void> {
    if (this.#tasks.size === 0) return
    await new Promise<void>((resolve) => {
      const timer = setTimeout(resolve, Math.min(graceMs, delayMsMax))
      this.#emptied = () => {
        clearTimeout(timer)
        resolve()
      }
    })
  }

  #endIdle(task: Task): void {
    this.#cancelled(task.id, true)
    this.end(task.id, undefined)
  }

  #cancel(task: Task, error: unknown): void {
    if (!this.#tasks.has(task.id)) return
    // the callback reads the tasks, so this one must be gone by then
    this.fail(task.id, error)
    this.#cancelled(task.id, false)
  }

  #take(id: number): Task | undefined {
    const task = this.#tasks.get(id)
    if (!task) return undefined
    this.#tasks.delete(id)
    if (this.#tasks.size === 0) this.#emptied?.()
    clearTimeout(task.idle)
    task.options.signal.removeEventListener('abort', task.abort)
    return task
  }
}
