import type { DigestEntry } from './digest.js'
import type { Mesh } from './mesh.js'
import type { Seeds } from './seeds.js'

/** Without an answer or new entries for this long, a peer has joined with what it has, or alone. */
const patienceMs = 5_000
/** Time that the other seeds have after the first answer. */
const othersMs = 1_000
/** Least pause between two checks. It grows with the number of missing logs. */
const pauseMsMin = 5

/**
 * Decides when a new peer has joined: when it holds what the cluster held as it came.
 *
 * Each seed answers with a list of its logs and their versions. The peer has joined when it has received all of them.
 * The first release sends no such list. Instead, the logs count that its seeds have begun to send within a second.
 */
export class Joining {
  readonly #mesh: Mesh
  readonly #seeds: Seeds
  readonly #joined: () => void
  /** Versions still to be reached, by id of the log. */
  readonly #missing = new Map<number, number>()
  /** Seeds that cannot be reached. */
  readonly #failed = new Set<string>()
  #nextCheck = Infinity
  #hasJoined = false
  #firstAnswerAt = Infinity
  /** Seeds that have listed their logs. Their answers in regular exchanges have no list. */
  readonly #listed = new Set<string>()
  /** Seeds that have answered only without a list, as the first release does. The peer then lists the logs itself. */
  readonly #unlisted = new Set<string>()
  /** When the patience ends; Infinity before the first check. */
  #patientUntil = Infinity
  /** Number of versions that were missing at the last check. */
  #versionsLeft = Infinity

  constructor(mesh: Mesh, seeds: Seeds, joined: () => void) {
    this.#mesh = mesh
    this.#seeds = seeds
    this.#joined = joined
  }

  /** Begins to join, after the start or with the first seed of a peer that is alone. */
  start(): void {
    this.#missing.clear()
    this.#failed.clear()
    this.#firstAnswerAt = Infinity
    this.#listed.clear()
    this.#unlisted.clear()
    this.#patientUntil = Infinity
    this.#versionsLeft = Infinity
    this.#nextCheck = -Infinity
    this.#hasJoined = false
    this.#mesh.isJoining = true
  }

  /** Whether the peer holds what the cluster held, or is alone. */
  get hasJoined(): boolean {
    return this.#hasJoined
  }

  get nextWake(): number {
    return this.#nextCheck
  }

  /** A seed or a newcomer has answered. `logs` are those that it holds; undefined from seeds of the first release. */
  answered(peer: string, logs: readonly DigestEntry[] | undefined, now: number): void {
    if (!this.#mesh.isJoining) return
    if (logs !== undefined) this.#listed.add(peer)
    if (this.#listed.has(peer)) this.#unlisted.delete(peer)
    else this.#unlisted.add(peer)
    for (const { id, max } of logs ?? []) this.#expect(id, max)
    this.#firstAnswerAt = Math.min(this.#firstAnswerAt, now)
    this.#versionsLeft = Infinity
    this.#nextCheck = now
  }

  /** A seed cannot be reached. If it is about to start, it holds nothing yet. */
  failed(seed: string): void {
    if (this.#mesh.isJoining) this.#failed.add(seed)
  }

  tick(now: number): void {
    if (now < this.#nextCheck) return
    if (this.#unlisted.size > 0 && now >= this.#firstAnswerAt + othersMs) {
      this.#unlisted.clear()
      for (const { identity, space } of this.#mesh.members()) this.#expect(identity.id, space?.highestReported ?? 0)
    }
    const versionsLeft = this.#countMissing()
    if (versionsLeft < this.#versionsLeft) this.#patientUntil = now + patienceMs
    this.#versionsLeft = versionsLeft
    if (now < this.#patientUntil && (versionsLeft > 0 || !this.#hasAllAnswers(now))) {
      const pause = Math.max(pauseMsMin, this.#missing.size / 100)
      this.#nextCheck = this.#firstAnswerAt === Infinity ? this.#patientUntil : now + pause
      return
    }
    this.#nextCheck = Infinity
    this.#missing.clear()
    // A peer that is alone remains a newcomer for the first ones that it meets.
    this.#mesh.isJoining = this.#firstAnswerAt === Infinity && this.#mesh.liveCount === 0
    if (!this.#hasJoined) this.#joined()
    this.#hasJoined = true
  }

  #hasAllAnswers(now: number): boolean {
    if (this.#seeds.size === 0) return true
    if (now >= this.#firstAnswerAt + othersMs) return true
    if (this.#firstAnswerAt === Infinity || this.#unlisted.size > 0) return false
    // A seed that the others know holds what they hold.
    return this.#seeds.addresses().every((seed) =>
      this.#listed.has(seed) || this.#failed.has(seed) || this.#mesh.named(seed) !== undefined)
  }

  #expect(id: number, version: number): void {
    if (version > (this.#missing.get(id) ?? 0)) this.#missing.set(id, version)
  }

  #countMissing(): number {
    let left = 0
    for (const [id, version] of this.#missing) {
      const held = this.#mesh.withId(id)?.maxVersion ?? (this.#mesh.isPast(id) ? version : 0)
      if (held >= version) this.#missing.delete(id)
      else left += version - held
    }
    return left
  }
}
