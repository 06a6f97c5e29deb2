import type { ActivityCounter } from './activity.js'

const epochMs = 1_800_000_000_000
const waitTimeoutMs = 30_000
/** Loopback has delivered all messages after so many turns without activity. */
const deliveryIterations = 3

/** The part of a timer of Node.js that peers use, and its schedule. */
interface VirtualTimer {
  dueAt: number
  fire(): void
  refresh(): VirtualTimer
  ref(): VirtualTimer
  unref(): VirtualTimer
}

/** Virtual time beside real sockets. It advances with each turn of the event loop, however slow the machine is. */
export class LoopClock {
  stepMs = 1
  readonly #activity: ActivityCounter
  readonly #timers = new Set<VirtualTimer>()
  /** A fraction, as real times are: V8 compiles other code for integers. */
  #now = 1_000.5
  #nextDueAt = Infinity
  #skipsIdleTime = false

  constructor(activity: ActivityCounter) {
    this.#activity = activity
  }

  /** Replaces the global clocks and timers. The time stands still until {@link start}. */
  install(): void {
    const [monotonic, wall] = [performance.now.bind(performance), Date.now]
    // The real clocks are still read, so that a reading keeps its cost.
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

  /** Lets time pass, and jumps to the next timer whenever the sockets are quiet. */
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

  /** Advances the time by one turn, and runs the timers that are due. */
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
