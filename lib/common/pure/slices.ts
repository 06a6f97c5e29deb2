import { crossings, thresholds } from './thresholds.js'

/** An interruptible task of any size. It yields after each step, which costs about as much as handling one entry. */
export type Steps = Generator<undefined, void, undefined>

interface Task {
  readonly work: Steps | (() => void)
  readonly subject: string | undefined
  next: Task | undefined
}

/**
 * Spreads large tasks across event loop iterations, so that none blocks the process. Tasks run one at a time, in FIFO
 * order. The owner calls {@link Slices.run} once per iteration until they are done.
 *
 * If no other task is waiting, a new task starts immediately, using the steps left over from the latest slice. A small
 * task is therefore finished by the time `add` returns.
 */
export class Slices {
  #first: Task | undefined
  #last: Task | undefined
  /** The number of pending tasks for each subject. */
  readonly #subjects = new Map<string, number>()
  #stepsLeft = thresholds.sliceSteps
  #extraSteps = 0

  get isIdle(): boolean {
    return this.#first === undefined
  }

  /** Whether a task with this subject is pending. */
  has(subject: string): boolean {
    return this.#subjects.has(subject)
  }

  /** Adds a task. A plain function is a single step, and adds one step to the next slice's budget. */
  add(work: Steps | (() => void), subject?: string): void {
    if (typeof work === 'function') this.extendNextSlice(1)
    this.append(work, subject)
    if (this.#first === this.#last) this.#runSteps()
  }

  /** Adds a task without starting it or extending the next slice. */
  append(work: Steps | (() => void), subject?: string): void {
    const task = { work, subject, next: undefined }
    if (subject !== undefined) this.#subjects.set(subject, (this.#subjects.get(subject) ?? 0) + 1)
    if (this.#last === undefined) this.#first = task
    else this.#last.next = task
    this.#last = task
  }

  /**
   * Adds steps to the next slice's budget if tasks are pending. Call it when input creates more work, so that work
   * can't pile up.
   */
  extendNextSlice(steps: number): void {
    if (!this.isIdle) this.#extraSteps += steps
  }

  /** Runs the next slice. */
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
    for (let task = this.#first; task !== undefined; task = this.#first) {
      if (this.#stepsLeft <= 0) return void crossings.sliceSteps++
      const { work } = task
      const before = chargedSteps()
      if (typeof work === 'function') {
        this.#stepsLeft--
        this.#remove(task)
        work()
      } else if (work.next().done === true) this.#remove(task)
      else this.#stepsLeft--
      this.#stepsLeft -= chargedSteps() - before
    }
  }

  #remove({ subject, next }: Task): void {
    this.#first = next
    if (next === undefined) this.#last = undefined
    if (subject === undefined) return
    const count = (this.#subjects.get(subject) as number) - 1
    if (count > 0) this.#subjects.set(subject, count)
    else this.#subjects.delete(subject)
  }
}

/** Processing this many bytes of a key costs one additional step. */
export const keyBytesPerStep = 256
let charged = 0

/** Charges additional steps to the running step, so that expensive work ends its slice sooner. */
export function chargeSteps(steps: number): void {
  charged += steps
}

/** Charges for reading or writing a key, so that a slice of long keys does not block the event loop. */
export function chargeKey(bytes: number): void {
  if (bytes >= keyBytesPerStep) chargeSteps(Math.floor(bytes / keyBytesPerStep))
}

/** Returns the total steps charged in this process. Only the increase during a step is meaningful. */
export function chargedSteps(): number {
  return charged
}

/** Runs all remaining steps synchronously. */
export function runToCompletion(steps: Steps): void {
  while (steps.next().done !== true);
}

/**
 * Whether a scan should yield after this row. Reading a row costs far less than changing it, so a step covers 16 rows.
 */
export function endsStep(row: number): boolean {
  return row % 16 === 15
}
