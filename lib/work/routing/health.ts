/** A circuit breaker that temporarily excludes (ejects) endpoints whose calls keep failing. */

/** The number of consecutive failures after which an endpoint is ejected. */
const maxFailures = 5
/**
 * An endpoint's first ejection lasts `initialEjectionMs`. Each subsequent one lasts twice as long, up to
 * `maxEjectionMs`, until a successful call resets the duration.
 */
const initialEjectionMs = 10_000
const maxEjectionMs = 300_000

/**
 * Tracks an endpoint's health from this caller's point of view. Errors, timeouts and lost calls are treated as
 * failures. Busy rejections aren't, because the load estimate already reflects them, and ejecting busy workers would
 * remove capacity when it is most needed.
 */
export class EndpointHealth {
  #failures = 0
  #ejections = 0
  #ejectedUntil = -Infinity

  isEjected(now: number): boolean {
    return now < this.#ejectedUntil
  }

  recordSuccess(): void {
    this.#failures = 0
    this.#ejections = 0
  }

  /** Records a failure, and returns true if the endpoint should be ejected. */
  recordFailure(): boolean {
    return ++this.#failures >= maxFailures
  }

  /** Ejects the endpoint, and returns the time at which the ejection ends. */
  eject(now: number): number {
    this.#ejectedUntil = now + Math.min(initialEjectionMs * 2 ** this.#ejections, maxEjectionMs)
    this.#ejections++
    this.#failures = 0
    return this.#ejectedUntil
  }
}

interface WithHealth {
  readonly health: EndpointHealth
}

/**
 * Returns the endpoints that the circuit breaker hasn't ejected. If more than half are ejected, returns all of them,
 * because the endpoints themselves are then unlikely to be the cause.
 */
export function withoutEjected<E extends WithHealth>(endpoints: readonly E[], now: number): readonly E[] {
  const kept = endpoints.filter(({ health }) => !health.isEjected(now))
  return kept.length * 2 < endpoints.length ? endpoints : kept
}

/** Whether the circuit breaker can eject one more endpoint without exceeding half of the endpoints. */
export function mayEject(endpoints: readonly WithHealth[], now: number): boolean {
  const ejected = endpoints.filter(({ health }) => health.isEjected(now)).length
  return (ejected + 1) * 2 <= endpoints.length
}
