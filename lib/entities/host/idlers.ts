import { afterLong, type Clock } from '../../common/time/clock.js'
import type { Pacer } from './pacer.js'

/** An entity that closes when it has been idle. */
export interface Idler {
  /** Those that are looked at together with it; undefined while it is not watched. */
  idleGroup: Set<Idler> | undefined
  closeIfIdle(): void
}

/** Looks at entities when their idle time may be over. Those of about the same time share a timer. */
export class Idlers {
  readonly #clock: Clock
  readonly #pacer: Pacer
  readonly #idleMs: number
  /** An entity closes at most so much too late. */
  readonly #spanMs: number
  /** By the end of their span. */
  readonly #groups = new Map<number, Set<Idler>>()

  constructor(clock: Clock, pacer: Pacer, idleMs: number) {
    this.#clock = clock
    this.#pacer = pacer
    this.#idleMs = idleMs
    this.#spanMs = Math.ceil(idleMs / 100) || 1
  }

  /** Does nothing if the entity is watched already: it asks again when it turns out to be in use. */
  watch(idler: Idler, usedAt: number): void {
    if (idler.idleGroup !== undefined || this.#idleMs === Infinity) return
    const dueAt = Math.ceil((usedAt + this.#idleMs) / this.#spanMs) * this.#spanMs
    idler.idleGroup = (this.#groups.get(dueAt) ?? this.#begin(dueAt)).add(idler)
  }

  remove(idler: Idler): void {
    idler.idleGroup?.delete(idler)
    idler.idleGroup = undefined
  }

  #begin(dueAt: number): Set<Idler> {
    const group = new Set<Idler>()
    this.#groups.set(dueAt, group)
    afterLong(this.#clock, Math.ceil(dueAt - this.#clock.now()), () => {
      this.#groups.delete(dueAt)
      this.#pacer.addEach(group.values(), (idler) => {
        this.remove(idler)
        idler.closeIfIdle()
      })
    })
    return group
  }
}
