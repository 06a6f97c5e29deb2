import { crossings, thresholds } from './thresholds.js'

/** Work of any size. It yields after each step, which costs about as much as handling one entry. */
export type Steps = Generator<undefined, void, undefined>

interface Task {
  readonly work: Steps | (() => void)
  readonly subject: string | undefined
  next: Task | undefined
}

/**
 * Spreads large tasks over turns of the event loop, so that none holds up the process. Tasks run one after the other,
 * in the order in which they were added. The owner calls {@link Slices.run} once in each turn until they are done.
 *
 * A task begins at once if no other waits, with the steps that the latest slice has left. So a small one is done when
 * `add` returns.
 */
export class Slices {
  #first: Task | undefined
  #last: Task | undefined
  /** Number of waiting tasks, by their subject. */
  readonly #subjects = new Map<string, number>()
  #stepsLeft = thresholds.sliceSteps
  #extraSteps = 0

  get isIdle(): boolean {
    return this.#first === undefined
  }

  /** Whether a task about this subject waits. */
  has(subject: string): boolean {
    return this.#subjects.has(subject)
  }

  /** Adds a task. A function is a single step, which enlarges the next slice. */
  add(work: Steps | (() => void), subject?: string): void {
    if (typeof work === 'function') this.extendNextSlice(1)
    this.append(work, subject)
    if (this.#first === this.#last) this.#runSteps()
  }

  /** Adds a task that neither begins at once nor enlarges a slice. */
  append(work: Steps | (() => void), subject?: string): void {
    const task = { work, subject, next: undefined }
    if (subject !== undefined) this.#subjects.set(subject, (this.#subjects.get(subject) ?? 0) + 1)
    if (this.#last === undefined) this.#first = task
    else this.#last.next = task
    this.#last = task
  }

  /** Input has caused further work. If tasks wait, the next slice grows by as much, so that work cannot pile up. */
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

  /** Runs all tasks to their end. */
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

/** Handling so many bytes of one key counts as a further step. */
export const keyBytesPerStep = 256
let charged = 0

/** Counts further steps for the running step, so that expensive work ends its slice sooner. */
export function chargeSteps(steps: number): void {
  charged += steps
}

/** Charges for reading or writing a key, so that a slice of long keys does not block the event loop. */
export function chargeKey(bytes: number): void {
  if (bytes >= keyBytesPerStep) chargeSteps(Math.floor(bytes / keyBytesPerStep))
}

/** All steps that were charged in this process. Only its rise during a step has a meaning. */
export function chargedSteps(): number {
  return charged
}

/** Takes all remaining steps now. */
export function runToCompletion(steps: Steps): void {
  while (steps.next().done !== true);
}

/** Whether a search ends a step with this row. Looking at a row costs far less than changing it. */
export function endsStep(row: number): boolean {
  return row % 16 === 15
}
