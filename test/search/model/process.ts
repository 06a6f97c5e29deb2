import type { FactOf } from '../facts.js'
import type { defaultLimits, Feature, Limits } from '../plan.js'

/** What the library can add to a key, and to a value. */
const keyOverheadBytes = 16
const valueOverheadBytes = 310

/** What is true of a process. */
export class ProcessState {
  readonly number: number
  readonly name: string
  readonly limits: Limits
  readonly listens: boolean
  readonly features: readonly Feature[]
  readonly isFirstRelease: boolean
  readonly isEarlyRelease: boolean
  readonly lacksPulls: boolean
  readonly isPastRelease: boolean
  /** Times of its current incarnation. */
  startedAt = Infinity
  joinedAt = Infinity
  endedAt = Infinity
  /** When it closed its port. A stop begins at `endedAt`. */
  goneAt = Infinity
  end: 'stop' | 'kill' | 'vanish' | undefined
  /** Over all its incarnations: how many have ended, when a stop last did, and whether one has joined. */
  exitCount = 0
  lastStopAt = -Infinity
  hasEverJoined = false
  /** Whether its latest `stop()` has not rejected, and the live peers when that began. */
  isConfirmed = true
  lastLive: readonly string[] = []
  /** When it last reported each name as a new peer, in this incarnation. */
  readonly discoveredAt = new Map<string, number>()
  /** Whether it has stopped in order while other peers could take its last writes, and nothing went wrong since. */
  hasHandedOff = false
  /** Whether its host did not answer before it started. */
  wasSilent = false
  /** Whether its seed is a name, and whether that had no address at its start. */
  usesDNSSeed = false
  startedWithoutLookups = false
  /** The addresses that its seeds stood for at its start, without its own. */
  seedAddresses: readonly string[] = []
  /** The running processes that its seeds led to. */
  seeds: readonly ProcessState[] = []
  /** What it has reported about entries that it leaves out, and about its own that others leave out. */
  readonly omissions = { own: new Set<string>(), others: new Set<string>() }

  constructor({ by, name, limits, listens, features, ...release }: FactOf<'launched'>) {
    this.number = by
    this.name = name
    this.limits = limits
    this.listens = listens
    this.features = features
    this.isFirstRelease = release.isFirstRelease
    this.isEarlyRelease = release.isEarlyRelease
    this.lacksPulls = release.lacksPulls
    this.isPastRelease = release.isReleased
  }

  get isRunning(): boolean {
    return this.startedAt !== Infinity && this.end === undefined
  }

  /** Whether its seeds can lead to another process. A name stands for all. */
  hasSeed(other: ProcessState): boolean {
    return other !== this && (this.usesDNSSeed || this.seedAddresses.includes(other.name))
  }

  /** Whether it took the present incarnation of another process for alive when it began to stop. */
  consideredAliveAtStop(other: ProcessState): boolean {
    return this.lastLive.includes(other.name) && (this.discoveredAt.get(other.name) ?? -Infinity) >= other.startedAt
  }

  /** Whether it may leave out an entry of a writer with higher limits. `bytes` is the size before encoding. */
  mayOmit(writer: ProcessState, key: string, bytes: number): boolean {
    const isLower = (limit: keyof typeof defaultLimits): boolean => this.limits[limit] < writer.limits[limit]
    if (isLower('maxStateBytes') && this.omissions.own.has('maxStateBytes')) return true
    if (isLower('maxKeyBytes') && Buffer.byteLength(key) + keyOverheadBytes > this.limits.maxKeyBytes) return true
    return isLower('maxValueBytes') && bytes + valueOverheadBytes > this.limits.maxValueBytes
  }

  get label(): string {
    return `process ${this.number} (${this.name})`
  }
}
