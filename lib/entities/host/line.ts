import type { Turn } from '../turn.js'
import type { HostParts } from './parts.js'

/** The turns that wait for one entity, oldest first. */
export class Line {
  readonly #counts: HostParts['counts']
  readonly #waiting = new Map<Turn, (isAdmitted: boolean) => void>()

  constructor(counts: HostParts['counts']) {
    this.#counts = counts
  }

  get length(): number {
    return this.#waiting.size
  }

  /** Resolves to true when the turn has the entity; to false when it is aborted or dismissed. */
  wait(turn: Turn, bytes: number): Promise<boolean> {
    const counts = this.#counts
    return new Promise((resolve) => {
      const leave = (isAdmitted: boolean): void => {
        this.#waiting.delete(turn)
        turn.onAbort = undefined
        counts.waiting--
        counts.waitingBytes -= bytes
        resolve(isAdmitted)
      }
      this.#waiting.set(turn, leave)
      turn.onAbort = () => leave(false)
      counts.waiting++
      counts.waitingBytes += bytes
    })
  }

  /** Admits the oldest turn, and returns it. */
  admit(): Turn | undefined {
    for (const [turn, leave] of this.#waiting) {
      leave(true)
      return turn
    }
    return undefined
  }

  dismiss(): void {
    for (const leave of this.#waiting.values()) leave(false)
  }
}
