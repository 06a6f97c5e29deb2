import type { Member } from './member.js'

/**
 * A segment of the ring that a broadcast must cover. `head` is the member that receives the message, and relays it to
 * the members up to, but not including, the ring position `until`.
 */
export interface Arc {
  readonly head: Member
  readonly until: number
}

/**
 * The live members, ordered by the hash of their names. Peers that know the same members compute the same ring, so they
 * agree on their neighbors without exchanging messages.
 */
export class Ring {
  readonly #ringIndex: 0 | 1
  readonly #members: Member[] = []

  constructor(ringIndex: 0 | 1) {
    this.#ringIndex = ringIndex
  }

  get size(): number {
    return this.#members.length
  }

  at(index: number): Member | undefined {
    return this.#members[index]
  }

  add(member: Member): void {
    const at = this.#findIndex(this.#positionOf(member), member.name)
    if (this.#members[at] !== member) this.#members.splice(at, 0, member)
  }

  remove(member: Member): void {
    const at = this.#findIndex(this.#positionOf(member), member.name)
    if (this.#members[at] === member) this.#members.splice(at, 1)
  }

  /** The next `count` members after `member`. */
  following(member: Member, count: number): Member[] {
    return this.#collectNeighbors(member, count, 1)
  }

  /** The previous `count` members before `member`. */
  preceding(member: Member, count: number): Member[] {
    return this.#collectNeighbors(member, count, -1)
  }

  #collectNeighbors(member: Member, count: number, step: 1 | -1): Member[] {
    const size = this.#members.length
    const start = this.#findIndex(this.#positionOf(member), member.name)
    const found: Member[] = []
    // If the member isn't on the ring, `start` already points to its successor.
    const inside = this.#members[start] === member
    let at = step === 1 ? start + (inside ? 1 : 0) : start - 1
    for (let i = 0; i < size && found.length < count; i++, at += step) {
      const other = this.#members[((at % size) + size) % size] as Member
      if (other === member) break
      found.push(other)
    }
    return found
  }

  /**
   * Splits the members between `self` and the ring position `until` into at most `count` arcs (segments) of similar
   * size. If `until` is the position of `self`, the arcs cover the whole ring. The head of an arc is its first
   * reachable member, or its first member if none is reachable.
   */
  arcs(self: Member, until: number, count: number, reachable: (member: Member) => boolean): Arc[] {
    const members = this.#members
    const size = members.length
    const from = this.#positionOf(self)
    const index = this.#findIndex(from, self.name)
    const inside = members[index] === self ? 1 : 0
    const start = index + inside
    const total = until === from ? size - inside : (this.#findIndex(until, '') - start + size) % size
    const arcs: Arc[] = []
    const parts = Math.min(count, total)
    for (let part = 0; part < parts; part++) {
      const first = Math.floor((part * total) / parts)
      const end = Math.floor(((part + 1) * total) / parts)
      const next = members[(start + end) % size] as Member
      const stop = end === total ? until : this.#positionOf(next)
      let head = members[(start + first) % size] as Member
      for (let i = first; i < end; i++) {
        const candidate = members[(start + i) % size] as Member
        if (!reachable(candidate)) continue
        head = candidate
        break
      }
      arcs.push({ head, until: stop })
    }
    return arcs
  }

  /**
   * Removes members from an arc (a ring segment), so that no relay sends to them. Returns the smaller arcs that remain.
   */
  excludeFromArc(arc: Arc, excluded: ReadonlySet<Member>, reachable: (member: Member) => boolean): Arc[] {
    const { head, until } = arc
    const distance = (position: number): number => (position - this.#positionOf(head)) >>> 0
    let first = excluded.has(head) ? head : undefined
    for (const member of excluded)
      if (distance(this.#positionOf(member)) < distance(first === undefined ? until : this.#positionOf(first)))
        first = member
    if (first === undefined) return [arc]
    const after = until === this.#positionOf(first) ? [] : this.arcs(first, until, 1, reachable)
    const rest = after.flatMap((each) => this.excludeFromArc(each, excluded, reachable))
    return first === head ? rest : [{ head, until: this.#positionOf(first) }, ...rest]
  }

  /** Returns the index of a ring position, or the index at which it would be inserted. Ties are broken by name. */
  #findIndex(position: number, name: string): number {
    const members = this.#members
    let low = 0
    let high = members.length
    while (low < high) {
      const middle = (low + high) >> 1
      const member = members[middle] as Member
      const other = this.#positionOf(member)
      if (other < position || (other === position && member.name < name)) low = middle + 1
      else high = middle
    }
    return low
  }

  #positionOf(member: Member): number {
    return member.identity.positions[this.#ringIndex]
  }
}
