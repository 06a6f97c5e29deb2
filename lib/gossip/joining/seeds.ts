import type { Mesh } from '../membership/mesh.js'

const retryMsMin = 50
const retryMsMax = 1_000
/** An added seed that has been silent for this long, or for `forgetAfterMs`, has departed. */
const departedMs = 60_000

interface Seed {
  readonly address: string
  /** Name of the peer that answered at this address. */
  peer: string | undefined
  nextAt: number
  pauseMs: number
  /** Whether it was added later, or comes from a former incarnation. Such seeds pile up as peers come and go. */
  readonly isAdded: boolean
  /** The first dial without an answer since; Infinity if there is none. */
  silentSince: number
}

/**
 * Addresses to join through. A seed is contacted until it answers, with growing pauses. It is contacted again when its
 * peer has stopped. Added seeds that have departed take turns, so that together they cost as much as one.
 * `seed-dialler.ts` dials the seeds that are due.
 */
export class Seeds {
  readonly #seeds = new Map<string, Seed>()
  /** When the next seed is due, or Infinity. */
  #nextDue = Infinity
  /** Whether the peers of all seeds were alive at the last check. Then nothing is due until a member stops. */
  #isJoined = false
  readonly #departedMs: number
  /** When the next departed seed has its turn. */
  #nextTurn = -Infinity
  /** Whether a function lists further addresses. It counts as one seed. */
  hasFunction = false

  constructor(forgetAfterMs = Infinity) {
    this.#departedMs = Math.min(departedMs, forgetAfterMs)
  }

  /** Returns false for a known seed. If that has departed, it is contacted once a second again. */
  add(address: string, isAdded = false): boolean {
    const known = this.#seeds.get(address)
    if (known !== undefined) {
      known.silentSince = Infinity
      return false
    }
    this.#seeds.set(address, {
      address,
      peer: undefined,
      nextAt: -Infinity,
      pauseMs: retryMsMin,
      isAdded,
      silentSince: Infinity,
    })
    this.#nextDue = -Infinity
    this.#isJoined = false
    return true
  }

  /** Called at the start of an incarnation: all seeds are due again. */
  restart(now: number): void {
    for (const seed of this.#seeds.values()) {
      seed.peer = undefined
      seed.nextAt = now
      seed.pauseMs = retryMsMin
      seed.silentSince = Infinity
    }
    if (this.#seeds.size > 0) this.#nextDue = now
    this.#isJoined = false
  }

  addresses(): string[] {
    return [...this.#seeds.keys()]
  }

  get size(): number {
    return this.#seeds.size + Number(this.hasFunction)
  }

  nextWake(mesh: Mesh): number {
    return this.#isJoined && mesh.stopped.size === 0 ? Infinity : this.#nextDue
  }

  /** The seeds to contact now. */
  due(mesh: Mesh, now: number): string[] {
    const due: string[] = []
    if (now < this.nextWake(mesh)) return due
    this.#nextDue = Infinity
    this.#isJoined = true
    let longestWaiting: Seed | undefined
    for (const seed of this.#seeds.values()) {
      const isLive = isLiveIn(mesh, seed.peer ?? seed.address)
      this.#isJoined &&= isLive
      seed.silentSince = isLive ? Infinity : Math.min(seed.silentSince, now)
      if (seed.isAdded && now >= seed.silentSince + this.#departedMs) {
        if (seed.nextAt < (longestWaiting?.nextAt ?? Infinity)) longestWaiting = seed
        continue
      }
      if (now >= seed.nextAt) {
        seed.nextAt = now + seed.pauseMs
        seed.pauseMs = Math.min(retryMsMax, seed.pauseMs * 2)
        if (!isLive) due.push(seed.address)
      }
      this.#nextDue = Math.min(this.#nextDue, seed.nextAt)
    }
    if (longestWaiting === undefined) return due
    if (now >= this.#nextTurn) {
      this.#nextTurn = longestWaiting.nextAt = now + retryMsMax
      due.push(longestWaiting.address)
    }
    this.#nextDue = Math.min(this.#nextDue, this.#nextTurn)
    return due
  }

  has(address: string): boolean {
    return this.#seeds.has(address)
  }

  /** Whether the peer behind an address is known and alive. */
  isJoined(mesh: Mesh, address: string): boolean {
    return isLiveIn(mesh, this.#seeds.get(address)?.peer ?? address)
  }

  /** Records that `peer` answered at `address`. */
  answered(address: string, peer: string): void {
    const seed = this.#seeds.get(address)
    if (seed === undefined) return
    seed.peer = peer
    seed.pauseMs = retryMsMax
    seed.silentSince = Infinity
  }
}

function isLiveIn(mesh: Mesh, name: string): boolean {
  return name === mesh.self.name || mesh.named(name)?.isLive === true
}
