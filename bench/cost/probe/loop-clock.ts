import type { ActivityCounter } from './activity.js'

const epochMs = 1_800_000_000_000
const waitTimeoutMs = 30_000
/** After this many event loop iterations without activity, loopback has delivered all messages. */
const deliveryIterations = 3

/** The subset of the Node.js timer API that peers use, plus the timer's due time and callback. */
interface VirtualTimer {
  dueAt: number
  fire(): void
  refresh(): VirtualTimer
  ref(): VirtualTimer
  unref(): VirtualTimer
}

/**
 * A virtual clock for use with real sockets. It advances with each event loop iteration, however slow the machine is.
 */
export class LoopClock {
  stepMs = 1
  readonly #activity: ActivityCounter
  readonly #timers = new Set<VirtualTimer>()
  /**
   * The current virtual time, in milliseconds. It has a fractional part like real timestamps, because V8 would compile
   * different code for integers.
   */
  #now = 1_000.5
  #nextDueAt = Infinity
  #skipsIdleTime = false

  constructor(activity: ActivityCounter) {
    this.#activity = activity
  }

  /** Replaces the global clocks and timers. Time is frozen until {@link start} or {@link step} is called. */
  install(): void {
    const [monotonic, wall] = [performance.now.bind(performance), Date.now]
    // Still read the real clocks, so that the cost of reading them is included.
    performance.now = () => (monotonic(), this.#now)
    Date.now = () => (wall(), epochMs + Math.floor(this.#now))
    const setter =
      (repeats: boolean) =>
      (run: (...values: unknown[]) => void, ms = 1, ...values: unknown[]) =>
        this.#schedule(() => run(...values), Math.max(1, ms), repeats)
    const clear = (timer: VirtualTimer): void => {
      if (this.#timers.delete(timer)) this.#activity.add('cancellations')
    }
    Object.assign(globalThis, {
      setTimeout: setter(false),
      setInterval: setter(true),
      clearTimeout: clear,
      clearInterval: clear,
    })
  }

  start(): void {
    const tick = (): void => {
      setImmediate(tick)
      this.step()
    }
    tick()
  }

  async until(condition: () => boolean): Promise<void> {
    const deadline = this.#now + waitTimeoutMs
    while (!condition()) {
      if (this.#now > deadline) throw new Error(`not true within ${waitTimeoutMs} virtual ms: ${String(condition)}`)
      await new Promise((resolve) => setImmediate(resolve))
    }
  }

  /** Advances time by `ms`, skipping ahead to the next timer whenever the sockets are idle. */
  async advance(ms: number): Promise<void> {
    this.#skipsIdleTime = true
    await new Promise<void>((resolve) => this.#schedule(resolve, ms, false))
    this.#skipsIdleTime = false
  }

  #schedule(run: () => void, ms: number, repeats: boolean): VirtualTimer {
    const timer: VirtualTimer = {
      dueAt: Infinity,
      fire: () => {
        if (repeats) timer.refresh()
        else this.#timers.delete(timer)
        run()
      },
      refresh: () => {
        timer.dueAt = this.#now + ms
        this.#nextDueAt = Math.min(this.#nextDueAt, timer.dueAt)
        this.#timers.add(timer)
        return timer
      },
      ref: () => timer,
      unref: () => timer,
    }
    return timer.refresh()
  }

  /** Advances time by one step, and runs the timers that are due. */
  step(): void {
    const skips = ++this.#activity.idleIterations >= deliveryIterations && this.#skipsIdleTime
    this.#now = skips ? Math.max(this.#now, this.#nextDueAt) : this.#now + this.stepMs
    if (this.#now < this.#nextDueAt) return
    this.#nextDueAt = Infinity
    for (const timer of this.#timers) {
      if (timer.dueAt > this.#now) {
        this.#nextDueAt = Math.min(this.#nextDueAt, timer.dueAt)
      } else {
        this.#activity.add('timers')
        timer.fire()
      }
    }
  }
}
