/** A promise that is settled from outside, and can be renewed. */
export class Readiness<T> {
  readonly promise: Promise<T>
  #settled = false
  #resolve!: (value: T) => void
  #reject!: (error: unknown) => void

  constructor() {
    this.promise = new Promise((resolve, reject) => {
      this.#resolve = resolve
      this.#reject = reject
    })
  }

  resolve(value: T): void {
    this.#settled = true
    this.#resolve(value)
  }

  /** With `handled`, the error was reported elsewhere, so an unobserved promise causes no warning. */
  reject(error: unknown, handled: boolean): void {
    this.#settled = true
    if (handled) this.promise.catch(() => undefined)
    this.#reject(error)
  }

  /** This one, or a new one if it is settled. */
  renewed(): Readiness<T> {
    return this.#settled ? new Readiness() : this
  }
}

interface Named {
  readonly name: string
}

/** Peers whose `ready()` was called before `start()`, and whether they still wait. */
const unstarted = new Map<Named, () => boolean>()

/**
 * Warns when the process ends while `ready()` waits for a `start()` that never came. Without timers and sockets,
 * Node.js would end silently.
 */
export function warnIfUnstarted(peer: Named, isWaiting: () => boolean): void {
  if (unstarted.size === 0) process.once('beforeExit', warnUnstarted)
  unstarted.set(peer, isWaiting)
}

/** The peer has been started. */
export function hasStarted(peer: Named): void {
  unstarted.delete(peer)
}

function warnUnstarted(): void {
  const waiting = [...unstarted].filter(([, isWaiting]) => isWaiting())
  unstarted.clear()
  for (const [{ name }] of waiting) {
    process.emitWarning(`ready() of ${name} waits for start(), which was never called`, { code: 'ERR_STOPPED' })
  }
}
