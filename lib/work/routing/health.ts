/** Which endpoints a caller avoids for a time, as their calls keep failing. */

/** Failures in a row until an endpoint is ejected. */
const maxFailures = 5
/** Length of the first ejection; each further one is twice as long, up to the maximum. */
const initialEjectionMs = 10_000
const maxEjectionMs = 300_000

/**
 * The health of an endpoint as this caller sees it. Errors, timeouts and losses are failures. A refusal as busy is not:
 * the load accounts for it already, and ejecting busy workers would take away the capacity that is missing.
 */
export class EndpointHealth {
  #failures = 0
  #ejections = 0
  #ejectedUntil = -Infinity

  isEjected(now: number): boolean {
    return now < this.#ejectedUntil
  }

  succeeded(): void {
    this.#failures = 0
    this.#ejections = 0
  }

  /** Returns true when the endpoint should be ejected. */
  failed(): boolean {
    return ++this.#failures >= maxFailures
  }

  /** Ejects the endpoint. Returns the end of the ejection. */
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

/** The endpoints that are not ejected; or all of them when more than half are, as the cause lies elsewhere then. */
export function withoutEjected<E extends WithHealth>(endpoints: readonly E[], now: number): readonly E[] {
  const kept = endpoints.filter(({ health }) => !health.isEjected(now))
  return kept.length * 2 < endpoints.length ? endpoints : kept
}

/** Whether one more endpoint may be ejected: never more than half. */
export function mayEject(endpoints: readonly WithHealth[], now: number): boolean {
  const ejected = endpoints.filter(({ health }) => health.isEjected(now)).length
  return (ejected + 1) * 2 <= endpoints.length
}
