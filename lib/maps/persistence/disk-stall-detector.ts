import type { Directory } from '../../common/disk/directory.js'
import { type Clock, systemClock } from '../../common/time/clock.js'

export const stallCheckIntervalMs = 5_000
/** The disk is reported as stalled once no operation has finished for this long. */
export const stallThresholdMs = 4 * stallCheckIntervalMs

/** Detects when disk operations hang, neither completing nor failing. A long save that makes progress isn't a stall. */
export class DiskStallDetector {
  readonly #clock: Clock
  readonly #onStall: (isNew: boolean) => void
  #finishedOperations = 0

  /** @param report called every `stallCheckIntervalMs` during a stall, with `isNew` set the first time */
  constructor(clock: Clock, report: (isNew: boolean) => void) {
    this.#clock = clock
    this.#onStall = report
  }

  /** Wraps a directory so that each finished operation is recorded as progress. */
  instrument(directory: Directory): Directory {
    const count = (): void => void this.#finishedOperations++
    const counted = <T>(operation: Promise<T>): Promise<T> => {
      operation.then(count, count)
      return operation
    }
    return {
      path: directory.path,
      uniqueId: () => directory.uniqueId(),
      prepare: () => counted(directory.prepare()),
      list: () => counted(directory.list()),
      sizeOf: (name) => counted(directory.sizeOf(name)),
      sizeOfSync: (name) => directory.sizeOfSync(name),
      open: async (name) => {
        const file = await counted(directory.open(name))
        return { ...file, read: (offset, length) => counted(file.read(offset, length)) }
      },
      create: async (name) => {
        const file = await counted(directory.create(name))
        return { ...file, append: (bytes) => counted(file.append(bytes)), sync: () => counted(file.sync()) }
      },
      writeSync: (name, chunks) => directory.writeSync(name, chunks),
      rename: (from, to) => counted(directory.rename(from, to)),
      remove: (name) => counted(directory.remove(name)),
      sync: () => counted(directory.sync()),
    }
  }

  /**
   * Runs `work`, and reports a stall if no disk operation finishes in time. `work` must only wait for operations on a
   * directory returned by `instrument`, or any other wait would look like a stall.
   */
  async monitor<T>(work: () => Promise<T>): Promise<T> {
    let finished = this.#finishedOperations
    let waitedMs = 0
    let checkedAt = process.uptime()
    const check = (): void => {
      cancel = this.#clock.after(stallCheckIntervalMs, check)
      // Ignore this check if too little real time has passed, because a test can advance fake timers by minutes while a
      // healthy disk is busy. Fake timers don't affect `process.uptime()`.
      if (this.#clock === systemClock && (process.uptime() - checkedAt) * 1_000 < stallCheckIntervalMs / 2) return
      checkedAt = process.uptime()
      // Count the checks instead of measuring elapsed time, so that a blocked event loop doesn't look like a stalled
      // disk.
      waitedMs = finished === this.#finishedOperations ? waitedMs + stallCheckIntervalMs : 0
      finished = this.#finishedOperations
      if (waitedMs >= stallThresholdMs) this.#onStall(waitedMs === stallThresholdMs)
    }
    let cancel = this.#clock.after(stallCheckIntervalMs, check)
    try {
      return await work()
    } finally {
      cancel()
    }
  }
}
