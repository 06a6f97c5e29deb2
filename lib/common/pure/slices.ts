import { thresholdHits, thresholds } from './thresholds.js'

/**
 * A long-running task, written as a generator so that it can be paused. It yields after each step, which costs about as
 * much as handling one entry.
 */
export type Steps = Generator<undefined, void, undefined>

interface SlicedTask {
  readonly work: Steps | (() => void)
  readonly subject: string | undefined
  next: SlicedTask | undefined
}

/**
 * A cooperative scheduler that spreads large tasks across event loop iterations, so that none blocks the process. Each
 * iteration runs one slice, which is a limited number of steps. Tasks run one at a time, in FIFO order. The owner calls
 * {@link Slices.run} once per iteration until they are done.
 *
 * If no other task is waiting, a new task starts immediately, using the steps left over from the latest slice. If
 * enough steps are left, it is finished by the time `add` returns.
 */
export class Slices {
  #firstTask: SlicedTask | undefined
  #lastTask: SlicedTask | undefined
  /** The number of pending tasks for each `subject`, which is an optional label passed to `add`. */
  readonly #taskCountBySubject = new Map<string, number>()
  #stepsLeft = thresholds.sliceSteps
  #extraSteps = 0

  get isIdle(): boolean {
    return this.#firstTask === undefined
  }

  /** Whether any pending task was added with this `subject` label. */
  has(subject: string): boolean {
    return this.#taskCountBySubject.has(subject)
  }

  /**
   * Adds a task, and starts it immediately if no other task is waiting and the latest slice has steps left. A plain
   * function is treated as a task with one step. If it is queued behind other tasks, the next slice gets one more step.
   */
  add(work: Steps | (() => void), subject?: string): void {
    if (typeof work === 'function') this.extendNextSlice(1)
    this.append(work, subject)
    if (this.#firstTask === this.#lastTask) this.#runSteps()
  }

  /** Adds a task without starting it or increasing the next slice's budget. */
  append(work: Steps | (() => void), subject?: string): void {
    const task = { work, subject, next: undefined }
    if (subject !== undefined) this.#taskCountBySubject.set(subject, (this.#taskCountBySubject.get(subject) ?? 0) + 1)
    if (this.#lastTask === undefined) this.#firstTask = task
    else this.#lastTask.next = task
    this.#lastTask = task
  }

  /**
   * Extends the next time slice by `steps`, if any tasks are pending. Call it when input creates more work, so that the
   * task queue can't grow faster than it is processed.
   */
  extendNextSlice(steps: number): void {
    if (!this.isIdle) this.#extraSteps += steps
  }

  /** Runs one slice: up to `steps` steps of the pending tasks, plus any added with `extendNextSlice`. */
  run(steps = thresholds.sliceSteps): void {
    this.#stepsLeft = steps + this.#extraSteps
    this.#extraSteps = 0
    this.#runSteps()
    this.#stepsLeft = Math.min(this.#stepsLeft, steps)
  }

  /** Runs all tasks to completion. */
  runToCompletion(): void {
    while (!this.isIdle) this.run()
  }

  #runSteps(): void {
    for (let task = this.#firstTask; task !== undefined; task = this.#firstTask) {
      if (this.#stepsLeft <= 0) return void thresholdHits.sliceSteps++
      const { work } = task
      const before = getTotalStepCost()
      if (typeof work === 'function') {
        this.#stepsLeft--
        this.#remove(task)
        work()
      } else if (work.next().done === true) this.#remove(task)
      else this.#stepsLeft--
      this.#stepsLeft -= getTotalStepCost() - before
    }
  }

  #remove({ subject, next }: SlicedTask): void {
    this.#firstTask = next
    if (next === undefined) this.#lastTask = undefined
    if (subject === undefined) return
    const count = (this.#taskCountBySubject.get(subject) as number) - 1
    if (count > 0) this.#taskCountBySubject.set(subject, count)
    else this.#taskCountBySubject.delete(subject)
  }
}

/** The cost of a long key in a time slice. Each multiple of this many bytes adds one step. */
export const keyBytesPerStep = 256
let totalStepCost = 0

/** Adds `steps` to the cost of the current step, so that expensive work uses up its time slice sooner. */
export function addStepCost(steps: number): void {
  totalStepCost += steps
}

/**
 * Adds the cost of reading or writing a long key to the current step, so that a time slice with many long keys doesn't
 * block the event loop.
 */
export function addKeyCost(bytes: number): void {
  if (bytes >= keyBytesPerStep) addStepCost(Math.floor(bytes / keyBytesPerStep))
}

/**
 * Returns the sum of all costs passed to {@link addStepCost} in this process. Only the difference between two calls is
 * meaningful.
 */
export function getTotalStepCost(): number {
  return totalStepCost
}

/** Runs all remaining steps synchronously. */
export function runToCompletion(steps: Steps): void {
  while (steps.next().done !== true);
}

/**
 * Whether a time-sliced scan should yield after this table row. It yields every 16 rows, because reading a row is much
 * cheaper than a typical step, such as changing a row.
 */
export function shouldYieldAfterRow(row: number): boolean {
  return row % 16 === 15
}
