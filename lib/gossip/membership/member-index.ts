import { assert, checkAfterChange } from '../../common/pure/checks.js'
import { hash32 } from '../../common/pure/hash.js'
import type { Member } from './member.js'

const minSlots = 16
/** The number of slots in the cache of lookups by name. */
const cacheSize = 64

/**
 * Indexes the members by name and by ID, using two open-addressing hash tables that store positions in one array. This
 * takes about 40 bytes per member, a third of what two Maps would need. See Knuth, The Art of Computer Programming,
 * vol. 3, section 6.4 (linear probing, and algorithm R for removal).
 */
export class MemberIndex {
  changesUntilCheck = 0
  readonly #members: Member[] = []
  readonly #byName = new PositionTable((member) => member.identity.positions[0])
  readonly #byId = new PositionTable((member) => member.identity.id >>> 0)
  /**
   * Caches recent lookups by name. Most messages come from a few neighbors, and a lookup in the large tables is likely
   * to miss the CPU cache.
   */
  readonly #cache: (Member | undefined)[] = Array.from({ length: cacheSize }, () => undefined)

  get size(): number {
    return this.#members.length
  }

  all(): readonly Member[] {
    return this.#members
  }

  getByName(name: string): Member | undefined {
    const hash = hash32(name, 0)
    const cached = this.#cache[hash % cacheSize]
    if (cached !== undefined && cached.identity.name === name) return cached
    const member = this.#lookUp(name, hash)
    if (member !== undefined) this.#cache[hash % cacheSize] = member
    return member
  }

  #lookUp(name: string, hash: number): Member | undefined {
    const table = this.#byName
    for (let slot = table.firstSlot(hash); ; slot = table.nextSlot(slot)) {
      const position = table.at(slot)
      if (position < 0) return undefined
      if (!table.mayMatch(slot, hash)) continue
      const member = this.#members[position] as Member
      if (member.identity.name === name) return member
    }
  }

  getById(id: number): Member | undefined {
    const table = this.#byId
    for (let slot = table.firstSlot(id >>> 0); ; slot = table.nextSlot(slot)) {
      const position = table.at(slot)
      if (position < 0) return undefined
      if (!table.mayMatch(slot, id >>> 0)) continue
      const member = this.#members[position] as Member
      if (member.identity.id === id) return member
    }
  }

  /** Adds a member. Its name and ID must not be in the index yet. */
  add(member: Member): void {
    const position = this.#members.push(member) - 1
    assert(position < positionMask, 'a position fits its slot')
    this.#byName.add(position, this.#members)
    this.#byId.add(position, this.#members)
    checkAfterChange(this)
  }

  /** Removes a member, and moves the last member in the array into its position. */
  remove(member: Member): void {
    const position = this.#byName.positionOf(member, this.#members)
    if (position === undefined) return
    const cacheSlot = this.#cache.indexOf(member)
    if (cacheSlot >= 0) this.#cache[cacheSlot] = undefined
    const last = this.#members[this.#members.length - 1] as Member
    for (const table of [this.#byName, this.#byId]) {
      table.remove(member, this.#members)
      if (last !== member) table.move(last, position, this.#members)
    }
    this.#members[position] = last
    this.#members.pop()
    checkAfterChange(this)
  }

  /** Verifies the invariants in self-check mode; see `SelfChecking`. */
  check(): number {
    const isListed = (member: Member | undefined): boolean =>
      member === undefined || this.#byName.positionOf(member, this.#members) !== undefined
    assert(this.#cache.every(isListed), 'the cache holds only members')
    return cacheSize + this.#byName.check(this.#members) + this.#byId.check(this.#members)
  }
}

/** The number of bits in a slot that store the position, which is enough for the highest allowed `maxPeers`. */
const positionBits = 20
const positionMask = (1 << positionBits) - 1

/**
 * A hash table of positions in an array of members. A slot contains the position plus 1, or 0 if it is free. Its upper
 * bits come from the hash, so that most mismatches are detected without reading the member.
 */
class PositionTable {
  readonly #hash: (member: Member) => number
  #slots = new Int32Array(minSlots)
  #mask = minSlots - 1

  constructor(hash: (member: Member) => number) {
    this.#hash = hash
  }

  /** Returns the slot at which probing for a hash starts. */
  firstSlot(hash: number): number {
    return hash & this.#mask
  }

  nextSlot(slot: number): number {
    return (slot + 1) & this.#mask
  }

  /** Returns the position stored in a slot, or -1 if the slot is free, which ends the search. */
  at(slot: number): number {
    return ((this.#slots[slot] as number) & positionMask) - 1
  }

  /** Whether the hash bits stored in a slot match this hash. */
  mayMatch(slot: number, hash: number): boolean {
    return ((this.#slots[slot] as number) ^ hash) >>> positionBits === 0
  }

  positionOf(member: Member, members: readonly Member[]): number | undefined {
    const slot = this.#slotOf(member, members)
    return slot === undefined ? undefined : this.at(slot)
  }

  add(position: number, members: readonly Member[]): void {
    if (members.length * 2 > this.#slots.length) this.#grow(members)
    else this.#insertPosition(position, members[position] as Member)
  }

  move(member: Member, position: number, members: readonly Member[]): void {
    const slot = this.#slotOf(member, members)
    if (slot !== undefined) this.#slots[slot] = ((this.#slots[slot] as number) & ~positionMask) | (position + 1)
  }

  remove(member: Member, members: readonly Member[]): void {
    let hole = this.#slotOf(member, members)
    if (hole === undefined) return
    for (let slot = this.nextSlot(hole); this.at(slot) >= 0; slot = this.nextSlot(slot)) {
      const home = this.firstSlot(this.#hash(members[this.at(slot)] as Member))
      // Don't move a member to a slot before the one at which its probing starts.
      if (((slot - home) & this.#mask) < ((slot - hole) & this.#mask)) continue
      this.#slots[hole] = this.#slots[slot] as number
      hole = slot
    }
    this.#slots[hole] = 0
  }

  check(members: readonly Member[]): number {
    const used = this.#slots.reduce((count, slot) => count + Number(slot !== 0), 0)
    assert(used === members.length && 2 * used <= this.#slots.length, 'each member has one slot, and half are free')
    for (const member of members) {
      const slot = this.#slotOf(member, members)
      assert(slot !== undefined && this.mayMatch(slot, this.#hash(member)), 'each member is found by its hash')
    }
    return this.#slots.length
  }

  #slotOf(member: Member, members: readonly Member[]): number | undefined {
    for (let slot = this.firstSlot(this.#hash(member)); this.at(slot) >= 0; slot = this.nextSlot(slot)) {
      if (members[this.at(slot)] === member) return slot
    }
    return undefined
  }

  #insertPosition(position: number, member: Member): void {
    const hash = this.#hash(member)
    let slot = this.firstSlot(hash)
    while (this.at(slot) >= 0) slot = this.nextSlot(slot)
    this.#slots[slot] = (hash & ~positionMask) | (position + 1)
  }

  #grow(members: readonly Member[]): void {
    this.#slots = new Int32Array(this.#slots.length * 2)
    this.#mask = this.#slots.length - 1
    for (const [position, member] of members.entries()) this.#insertPosition(position, member)
  }
}
