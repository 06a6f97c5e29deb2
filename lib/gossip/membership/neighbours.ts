import type { EffectQueue } from '../effect-queue.js'
import type { Member } from './member.js'
import type { Mesh } from './mesh.js'

/** Connections to keep in each direction of the ring, usually and at most. */
export const connectedUsual = 2
const connectedMax = 64
/** Others may leave at the same time. Their leave messages must arrive before their ports refuse a connection. */
const afterLeaveMs = 30

/**
 * The nearest peers on the ring. The host keeps a connection to each, and a broken one shows at once that a process has
 * ended.
 *
 * The peers beyond a dead neighbour may have crashed with it, as may all that were connected to them. So they are
 * dialled at once. Each death widens the range, which finds any number of them in a few round trips.
 */
export class Neighbours {
  readonly #mesh: Mesh
  readonly #effects: EffectQueue
  #members: ReadonlySet<Member> = new Set()
  /** Neighbours that died since the last `set`. */
  #deaths = 0
  #due = Infinity

  constructor(mesh: Mesh, effects: EffectQueue) {
    this.#mesh = mesh
    this.#effects = effects
  }

  get members(): ReadonlySet<Member> {
    return this.#members
  }

  /** When to call `replace`. */
  get due(): number {
    return this.#due
  }

  /** Sets the neighbours of a ring that has settled. */
  set(members: readonly Member[]): void {
    this.#deaths = 0
    this.#keep(members)
  }

  /** Called when a member has died or left. */
  stopped(member: Member, now: number): void {
    if (!this.#members.has(member)) return
    const hasDied = member.state === 'dead'
    if (hasDied) this.#deaths++
    this.#due = Math.min(this.#due, hasDied ? now : now + afterLeaveMs)
  }

  /** Replaces the neighbours that have stopped, and returns the new ones. */
  replace(): Member[] {
    this.#due = Infinity
    const {
      rings: [ring],
      self,
    } = this.#mesh
    const count = Math.min(connectedMax, connectedUsual * Math.max(1, this.#deaths))
    const nearest = new Set([...ring.following(self, count), ...ring.preceding(self, count)])
    const added = [...nearest].filter((member) => !this.#members.has(member))
    this.#keep([...this.#members, ...added].filter((member) => member.isLive))
    return added
  }

  #keep(members: readonly Member[]): void {
    this.#members = new Set(members)
    this.#effects.link([...this.#members].map((member) => member.name))
  }
}
