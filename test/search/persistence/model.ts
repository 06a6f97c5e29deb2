import type { FindingCollector } from '../findings.js'
import { dayMs } from './plan.js'
import type { Rule } from './rules.js'

/**
 * How late a value is allowed to expire. Messages carry the remaining TTL, so a partition or stall that delays a
 * message also extends the TTL.
 */
const lateExpiryToleranceMs = 60_000
/** The tolerance for TTLs, which are rounded whenever they are sent or saved. */
const roundingToleranceMs = 100

/** One write to a map. */
export interface Write {
  /** The map name and the key, separated by a slash. */
  readonly key: string
  /** The written value, which is unique to this write, or undefined for a deletion. */
  readonly value: string | undefined
  /** The timestamp that the writer assigned. The main search checks that timestamps order writes correctly. */
  readonly stamp: number
  readonly at: number
  /** When the write becomes a tombstone because it expires or is a deletion, or Infinity if it never does. */
  readonly endsAt: number
  readonly tombstoneMs: number
  readonly agesInDowntime: boolean
  /** Whether the writer's files may have been held, so that the write didn't replace the value in them. */
  readonly mayPrecedeLoad: boolean
}

/** The state that a program reads through the public API. */
export interface PersistenceView {
  readonly values: ReadonlyMap<string, string>
  readonly counts: ReadonlyMap<string, number>
}

/**
 * The writes and counter values that a peer or a disk must have at a minimum. Counters only grow in this search, so a
 * higher value is always a newer one.
 */
export class MinimumState {
  readonly writes = new Map<string, Write>()
  readonly counts = new Map<string, number>()

  add(write: Write): void {
    if (write.stamp > (this.writes.get(write.key)?.stamp ?? 0)) this.writes.set(write.key, write)
  }

  withoutTombstonesBefore(at: number): MinimumState {
    const state = new MinimumState().merge(this)
    for (const [key, { endsAt }] of this.writes) if (endsAt < at) state.writes.delete(key)
    return state
  }

  merge(other: MinimumState): this {
    for (const write of other.writes.values()) this.add(write)
    for (const [name, count] of other.counts) this.counts.set(name, Math.max(count, this.counts.get(name) ?? 0))
    return this
  }
}

/** Records every write in a run, and checks whether the state that a peer reads is consistent with those writes. */
export class PersistenceModel {
  /** The sum of all increments, by counter name. */
  readonly incrementTotals = new Map<string, number>()
  /** The periods in which no peer was running. */
  readonly downtimes: { readonly from: number; readonly to: number }[] = []
  readonly clockJumps: { readonly at: number; readonly ms: number }[] = []
  readonly #writes = new Map<string, Write[]>()
  readonly #findings: FindingCollector<Rule>
  readonly #hasOnePeer: boolean

  constructor(findings: FindingCollector<Rule>, hasOnePeer: boolean) {
    this.#hasOnePeer = hasOnePeer
    this.#findings = findings
  }

  /** Whether a file can be 30 days old or seem to be from the future, so that it is held until its peer has joined. */
  get mayHaveOldFiles(): boolean {
    const downtimeMs = this.downtimes.reduce((sum, { from, to }) => sum + to - from, 0)
    return downtimeMs >= 30 * dayMs || this.clockJumps.some(({ ms }) => Math.abs(ms) > dayMs)
  }

  record(write: Write): void {
    this.#writes.set(write.key, [...this.writesOf(write.key), write])
  }

  writesOf(key: string): readonly Write[] {
    return this.#writes.get(key) ?? []
  }

  /** Returns the write that a value came from. */
  findWrite(key: string, value: string | undefined): Write | undefined {
    return value === undefined ? undefined : this.writesOf(key).find((write) => write.value === value)
  }

  checkView(reader: string, { values, counts }: PersistenceView, floor: MinimumState, now: number): void {
    const { check, tally } = this.#findings
    for (const [name, count] of counts) {
      const [least, most] = [floor.counts.get(name) ?? 0, this.incrementTotals.get(name) ?? 0]
      check('countsOnce', count <= most, now, () => `${reader} reads ${name} as ${count}, but ${most} was added`)
      check('survives', count >= least, now, () => `${reader} reads ${name} as ${count}, expected at least ${least}`)
    }
    for (const [key, value] of values) {
      const write = this.findWrite(key, value)
      check('intact', write !== undefined, now, () => `${reader} reads ${key} as ${value.slice(0, 40)}`)
      if (write === undefined || write.endsAt === Infinity) continue
      const isInTime = now < write.endsAt + lateExpiryToleranceMs + this.#sumClockJumpsMs(write, -1)
      check('expires', isInTime, now, () => `${reader} still reads ${key} as ${describeWrite(write)}`)
    }
    for (const [key, least] of floor.writes) {
      const read = this.findWrite(key, values.get(key))
      const candidates = this.writesOf(key).filter(({ stamp }) => stamp >= least.stamp)
      const rule = least.endsAt <= now ? 'staysDeleted' : 'survives'
      const holds = candidates.some((write) =>
        read === undefined ? this.#earliestTombstoneTime(write) <= now : write === read,
      )
      // Once a tombstone is gone, another peer can restore an overwritten value. However, a peer must never restore
      // such a value from files that it had loaded before the write.
      const isFromOwnFile = this.#hasOnePeer && read !== undefined && read.at < least.at && !least.mayPrecedeLoad
      const isExcused = !holds && !isFromOwnFile && candidates.some((write) => this.#mayHaveLostTombstone(write, now))
      if (isExcused) tally.addAll('excused', { [rule]: 1 })
      else
        check(
          rule,
          holds,
          now,
          () => `${reader} reads ${key} as ${describeWrite(read)}, despite ${describeWrite(least)}`,
        )
    }
  }

  /** Whether a write's tombstone might have been dropped, after which any older copy of its key can reappear. */
  #mayHaveLostTombstone(write: Write, now: number): boolean {
    const endedAt = this.#earliestTombstoneTime(write)
    let ageMs = now - endedAt
    if (write.agesInDowntime) return ageMs >= write.tombstoneMs
    for (const { from, to } of this.downtimes) ageMs -= Math.max(0, to - Math.max(from, endedAt))
    return ageMs >= write.tombstoneMs
  }

  #earliestTombstoneTime(write: Write): number {
    return write.endsAt - roundingToleranceMs - (write.value === undefined ? 0 : this.#sumClockJumpsMs(write, 1))
  }

  /**
   * Returns the total distance that clocks have jumped in one direction since a write. Jumps affect TTLs, because a
   * restarted peer measures its downtime with the wall clock.
   */
  #sumClockJumpsMs(write: Write, direction: 1 | -1): number {
    return this.clockJumps.reduce((sum, { at, ms }) => sum + (at >= write.at ? Math.max(0, direction * ms) : 0), 0)
  }
}

function describeWrite(write: Write | undefined): string {
  if (write === undefined) return 'missing'
  return `${write.value?.trimEnd() ?? 'the deletion'} (written at ${write.at.toFixed(1)} ms)`
}
