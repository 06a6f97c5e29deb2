import type { FactOf } from '../facts.js'
import type { defaultLimits, Limits } from '../plan.js'

/** The maximum number of bytes that the library adds to a key. `valueOverheadBytes` is the maximum for a value. */
const keyOverheadBytes = 16
const valueOverheadBytes = 16

/** What actually happened to one process, as opposed to what other peers believe about it. */
export class ProcessState {
  readonly number: number
  readonly name: string
  readonly limits: Limits
  readonly listens: boolean
  /** Whether the process runs 2.0.0, whose `joined()` can resolve while the peer is incomplete. */
  readonly isOtherRelease: boolean
  /** `startedAt`, `joinedAt` and `endedAt` refer to the current incarnation. */
  startedAt = Infinity
  joinedAt = Infinity
  endedAt = Infinity
  /**
   * When the process closed its port. In a graceful shutdown this is later than `endedAt`, which is when the shutdown
   * started.
   */
  portClosedAt = Infinity
  end: 'stop' | 'kill' | 'vanish' | undefined
  /**
   * How many of the process's incarnations have ended. `lastStopAt` and `hasEverJoined` also cover all incarnations.
   */
  exitCount = 0
  lastStopAt = -Infinity
  hasEverJoined = false
  /** Whether the current incarnation was complete when `joined()` resolved. */
  wasComplete = false
  /**
   * `wasStopConfirmed` is false if the latest `stop()` call rejected. `livePeersAtStop` lists the peers that this
   * process considered alive when it made that call.
   */
  wasStopConfirmed = true
  livePeersAtStop: readonly string[] = []
  /** When this incarnation last emitted `peer:new` for each other peer, by name. */
  readonly discoveredAt = new Map<string, number>()
  /**
   * Whether the process shut down gracefully while other peers could receive its last writes, and no fault has occurred
   * since.
   */
  hasHandedOff = false
  /** Whether the process's host was down before it started. */
  wasHostDown = false
  /**
   * `usesDNSSeed` is true if the seed is a hostname. `startedDuringDNSOutage` is true if DNS lookups were failing when
   * the process started.
   */
  usesDNSSeed = false
  startedDuringDNSOutage = false
  /** The total time for which this incarnation was stalled, which extends its timeouts. */
  stalledMs = 0
  /** The value of `RunGroundTruth.writtenBytes` when the process started. */
  writtenBytesAtStart = 0
  /** The addresses that the seeds resolved to when the process started, excluding its own. */
  seedAddresses: readonly string[] = []
  /** Whether the seeds also resolved to the process's own address. */
  isOwnSeed = false
  /** The processes that were running at those seed addresses when this process started. */
  seeds: readonly ProcessState[] = []
  /**
   * The names of the size limits that caused log entries to be skipped, as reported in `peer:rejected` events. `own`
   * covers entries that this process skipped, and `others` covers entries of this process that other processes skipped.
   */
  readonly omissions = { own: new Set<string>(), others: new Set<string>() }

  constructor({ by, name, limits, listens, isOtherRelease }: FactOf<'launched'>) {
    this.number = by
    this.name = name
    this.limits = limits
    this.listens = listens
    this.isOtherRelease = isOtherRelease
  }

  get isRunning(): boolean {
    return this.startedAt !== Infinity && this.end === undefined
  }

  /** Whether `other` might be one of this process's seed peers. A hostname resolves to all processes. */
  hasSeed(other: ProcessState): boolean {
    return other !== this && (this.usesDNSSeed || this.seedAddresses.includes(other.name))
  }

  /** Whether this process considered the current incarnation of `other` alive when it started to shut down. */
  consideredAliveAtStop(other: ProcessState): boolean {
    return (
      this.livePeersAtStop.includes(other.name) && (this.discoveredAt.get(other.name) ?? -Infinity) >= other.startedAt
    )
  }

  /**
   * Whether this process is allowed to skip an entry from `writer`, because it has lower size limits than `writer`
   * does. `bytes` is the value's size before encoding.
   */
  maySkipEntry(writer: ProcessState, key: string, bytes: number): boolean {
    const isLower = (limit: keyof typeof defaultLimits): boolean => this.limits[limit] < writer.limits[limit]
    if (isLower('maxStateBytes') && this.omissions.own.has('maxStateBytes')) return true
    if (isLower('maxKeyBytes') && Buffer.byteLength(key) + keyOverheadBytes > this.limits.maxKeyBytes) return true
    return isLower('maxValueBytes') && bytes + valueOverheadBytes > this.limits.maxValueBytes
  }

  get label(): string {
    return `process ${this.number} (${this.name})`
  }
}
