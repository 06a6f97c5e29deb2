import type { Member } from '../membership/member.js'
import type { Mesh } from '../membership/mesh.js'
import { dropOldest } from '../../common/pure/bounded.js'
import { thresholds } from '../../common/pure/thresholds.js'
import { type Random, shuffle } from '../../common/pure/random.js'

/** Pause between two dials of one address. A peer that restarts there waits only a little longer for a dial. */
const redialMs = 1_000
/** Addresses are dialled a few at a time: one answer usually makes members of many others. */
const roundMs = 250
const roundDialsMax = 3

/** The seed that lists the addresses of a function. It is no address, and is never dialled. */
export const functionSeed = 'the seed function'

interface ListedAddress {
  /** The seed that lists it. */
  seed: string
  /** The incarnation that answered there. Its name can be another one than the address. */
  peer: Member | undefined
  dueAt: number
}

/**
 * The addresses that seeds stand for, such as those of a host name. An answer from one of them says nothing about the
 * others, which may have formed a cluster of their own. So each is contacted for as long as it is not a live member.
 */
export class ListedSeeds {
  readonly #mesh: Mesh
  readonly #random: Random
  readonly #lists = new Map<string, readonly string[]>()
  /** The addresses of all lists, in the order in which they have their turn. */
  #addresses = new Map<string, ListedAddress>()
  #nextRound = Infinity
  #dialsMax = roundDialsMax
  /** Whether all addresses were live members in the latest round. The next round then needs no timer of its own. */
  #isJoined = false
  /** Addresses that a list has dropped, the latest last. At most `forgottenMax`. */
  readonly dropped = new Set<string>()

  constructor(mesh: Mesh, random: Random) {
    this.#mesh = mesh
    this.#random = random
  }

  /** Replaces the addresses of a seed. */
  set(seed: string, addresses: readonly string[], now: number): void {
    this.#lists.set(seed, addresses)
    const listed = new Map([...this.#lists].flatMap(([each, list]) => list.map((address) => [address, each] as const)))
    const former = this.#addresses
    // New addresses come first. Their order is random, so that the peers do not all dial the same one.
    const added = shuffle(
      this.#random,
      [...listed.keys()].filter((address) => !former.has(address)),
    )
    this.#addresses = new Map()
    for (const address of [...added, ...former.keys()]) {
      const by = listed.get(address)
      if (by === undefined) this.dropped.add(former.get(address)?.peer?.name ?? address)
      else this.#addresses.set(address, { peer: undefined, dueAt: now, ...former.get(address), seed: by })
      if (by !== undefined) this.dropped.delete(address)
      dropOldest(this.dropped, thresholds.forgottenMax)
    }
    this.#isJoined &&= added.length === 0
    // The seed itself is contacted first. Each further peer that answers a newcomer would send it all logs again.
    if (added.length > 0) this.#nextRound = Math.min(this.#nextRound, now + roundMs)
    // A function cannot be contacted, so one of its addresses goes first.
    if (seed === functionSeed && former.size === 0 && added.length > 0) {
      this.#nextRound = now
      this.#dialsMax = 1
    }
  }

  /** All addresses, except those of a seed that is the name of a peer. */
  addresses(): string[] {
    return [...this.#addresses].filter(([, { seed }]) => this.#mesh.named(seed) === undefined).map(([each]) => each)
  }

  /** Whether a seed stands for its listed addresses, and not for the peer of that name. */
  standsForList(seed: string): boolean {
    return (this.#lists.get(seed)?.length ?? 0) > 0 && this.#mesh.named(seed) === undefined
  }

  has(address: string): boolean {
    return this.#addresses.has(address)
  }

  /** Whether a function lists an address that is not a live member. */
  isMissed(address: string): boolean {
    const listed = this.#addresses.get(address)
    return listed?.seed === functionSeed && !this.#isMember(address, listed)
  }

  /**
   * The seed that a failed dial of an address counts against. A seed that lists this peer too fails whenever the peer
   * reaches itself. So for such a seed only the dials of its single addresses count.
   */
  blamedFor(address: string): string | undefined {
    const listsSelf = (seed: string): boolean => this.#lists.get(seed)?.includes(this.#mesh.self.name) === true
    if (listsSelf(address)) return undefined
    const seed = this.#addresses.get(address)?.seed
    return seed !== undefined && seed !== functionSeed && listsSelf(seed) ? seed : address
  }

  get nextWake(): number {
    return this.#isJoined && this.#mesh.stopped.size === 0 ? Infinity : this.#nextRound
  }

  /** The addresses to contact now. None while `isReceiving`: the peer gets the logs of a cluster for the first time. */
  due(now: number, isReceiving: boolean): string[] {
    const due: string[] = []
    if (now < this.#nextRound) return due
    let next = isReceiving ? now : now + redialMs
    this.#isJoined = !isReceiving
    for (const [address, listed] of isReceiving ? [] : this.#addresses) {
      if (this.#isMember(address, listed)) continue
      this.#isJoined = false
      if (listed.dueAt <= now && due.length < this.#dialsMax) due.push(address)
      else next = Math.min(next, listed.dueAt)
    }
    for (const address of due) {
      const listed = this.#addresses.get(address) as ListedAddress
      listed.dueAt = now + redialMs
      this.#addresses.delete(address)
      this.#addresses.set(address, listed)
    }
    this.#dialsMax = roundDialsMax
    this.#nextRound = this.#addresses.size === 0 ? Infinity : Math.max(next, now + roundMs)
    return due
  }

  /** Records that `peer` answered at `address`. */
  answered(address: string, peer: Member): void {
    const listed = this.#addresses.get(address)
    if (listed !== undefined) listed.peer = peer
  }

  /** Whether a listed address is a live member. */
  isJoined(address: string): boolean {
    const listed = this.#addresses.get(address)
    return listed !== undefined && this.#isMember(address, listed)
  }

  /** A seed that is the name of a live peer stands for that peer alone. */
  #isMember(address: string, { seed, peer }: ListedAddress): boolean {
    return [peer, this.#mesh.named(address), this.#mesh.named(seed)].some((member) => member?.isLive === true)
  }
}
