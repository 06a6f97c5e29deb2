import type { FactOf } from '../facts.js'
import type { defaultLimits, Feature, Limits } from '../plan.js'

/** The maximum overhead that the library adds to a key. `valueOverheadBytes` is the same for a value. */
const keyOverheadBytes = 16
const valueOverheadBytes = 310

/** The ground truth about one process. */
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
  /** `startedAt`, `joinedAt` and `endedAt` refer to the current incarnation. */
  startedAt = Infinity
  joinedAt = Infinity
  endedAt = Infinity
  /** When the process closed its port. For a graceful shutdown, `endedAt` is when the shutdown started. */
  goneAt = Infinity
  end: 'stop' | 'kill' | 'vanish' | undefined
  /**
   * How many of the process's incarnations have ended. `lastStopAt` and `hasEverJoined` also cover all incarnations.
   */
  exitCount = 0
  lastStopAt = -Infinity
  hasEverJoined = false
  /**
   * False if the latest `stop()` rejected. `lastLive` lists the peers that were considered alive when it was called.
   */
  isConfirmed = true
  lastLive: readonly string[] = []
  /** When this incarnation last emitted `peer:new` for each name. */
  readonly discoveredAt = new Map<string, number>()
  /**
   * Whether the process shut down gracefully while other peers could receive its last writes, with no fault since then.
   */
  hasHandedOff = false
  /** Whether the process's host was down before it started. */
  wasSilent = false
  /**
   * Whether the seed is a hostname. `startedWithoutLookups` is true if DNS lookups were failing when the process
   * started.
   */
  usesDNSSeed = false
  startedWithoutLookups = false
  /** The addresses that the seeds resolved to when the process started, excluding its own. */
  seedAddresses: readonly string[] = []
  /** The processes that were running at those seed addresses when this process started. */
  seeds: readonly ProcessState[] = []
  /**
   * The reported causes of omitted entries: `own` for entries that this process omits, and `others` for its entries
   * that other processes omit.
   */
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

  /** Whether `other` may be one of this process's seeds. A hostname resolves to all processes. */
  hasSeed(other: ProcessState): boolean {
    return other !== this && (this.usesDNSSeed || this.seedAddresses.includes(other.name))
  }

  /** Whether this process considered the current incarnation of `other` alive when it started to shut down. */
  consideredAliveAtStop(other: ProcessState): boolean {
    return this.lastLive.includes(other.name) && (this.discoveredAt.get(other.name) ?? -Infinity) >= other.startedAt
  }

  /**
   * Whether this process may omit an entry because its writer has higher limits. `bytes` is the size before encoding.
   */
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
