/**
 * Decides which peer to pull each log from. A peer offers a log by announcing that it has entries that this peer is
 * missing, and is then called a source of that log.
 */
import type { Member } from '../membership/member.js'
import type { LogPosition } from '../state/resync.js'
import { maxListedLogs, type PullReassembler } from '../wire/pull.js'
import type { PullWindow } from './window.js'

/**
 * Limits how many logs one pull can request: one per this many bytes of the requested response size. This keeps the
 * request small compared with the response.
 */
const windowBytesPerLog = 256
/**
 * A partly received large value must be sent again from the start if its log is pulled from another peer. The log is
 * therefore reassigned only to a peer that is this many times faster.
 */
const minSpeedupToSwitch = 2

/** A peer that has offered logs for this peer to pull. */
export interface PullSource {
  readonly member: Member
  readonly window: PullWindow
  readonly reassembler: PullReassembler
  /**
   * Identifies the partly received batch in `reassembler`: the log that it belongs to, and that log's local version
   * before the batch.
   */
  unfinished: { readonly log: Member; readonly version: number } | undefined
  pull: PendingPull | undefined
}

export interface PendingPull {
  readonly token: number
  /** The logs that are reserved for this pull, each with its position at the time of the request. */
  readonly logs: Map<Member, LogPosition>
  readonly bufferedBytes: number
  /** Whether the pull has timed out, so that its logs can be requested from other peers. */
  isLate: boolean
  /** When the pull times out. Once `isLate` is set, this is when the pull is abandoned. */
  dueAt: number
}

/** A log that is being pulled. */
export interface WantedLog {
  readonly offers: Map<PullSource, LogPosition>
  /**
   * The highest offered version. The pull stops there, because later entries arrive faster through broadcasts and
   * anti-entropy.
   */
  targetVersion: number
  /**
   * The highest offered version of this log, counting only offers that say it contains many table records. 0 if there
   * was no such offer.
   */
  tableRecordsVersion: number
  /** The highest number of events that any offer has reported for this log. */
  eventCount: number
  /** Whether an offer has reported that the log's owner has stopped, in which case the log no longer grows. */
  hasOwnerStopped: boolean
  isRequested: boolean
  /** The peer that delivered the latest entries of this log. */
  latestSource: PullSource | undefined
}

interface AssignmentLimits {
  /** How many additional pulls can start. */
  readonly pulls: number
  /** Whether to prefer a peer whose speed hasn't been measured yet to the fastest known one. */
  readonly mayTryNewSource: boolean
}

/**
 * Assigns each log that hasn't been requested yet to an idle peer that offered it. Spreads the logs evenly, and prefers
 * faster peers.
 */
export function assignSources(
  logs: ReadonlyMap<Member, WantedLog>,
  limits: AssignmentLimits,
): Map<PullSource, Member[]> {
  const assigned = new Map<PullSource, Member[]>()
  const countOf = (source: PullSource): number => assigned.get(source)?.length ?? 0
  const hasRoom = (source: PullSource): boolean =>
    assigned.has(source)
      ? countOf(source) < Math.min(maxListedLogs, source.window.bytes / windowBytesPerLog)
      : source.pull === undefined && assigned.size < limits.pulls
  const speedOf = ({ window }: PullSource): number =>
    window.bytesPerMs ?? (limits.mayTryNewSource ? Number.MAX_VALUE : 0)
  const assign = (log: Member, source: PullSource | undefined): void => {
    if (source !== undefined && assigned.get(source)?.push(log) === undefined) assigned.set(source, [log])
  }
  const partialSources = new Set<PullSource>()
  const open: { log: Member; sources: PullSource[]; partialSource: PullSource | undefined }[] = []
  for (const [log, wanted] of logs) {
    const sources = getEligibleSources(log, wanted)
    const partialSource = findPartialSource(log, sources)
    if (partialSource !== undefined) partialSources.add(partialSource)
    if (!wanted.isRequested) open.push({ log, sources, partialSource })
  }
  for (const { log, sources, partialSource } of open) {
    if (partialSource === undefined) continue
    const isMuchFaster = (source: PullSource): boolean =>
      !partialSources.has(source) && speedOf(source) > minSpeedupToSwitch * speedOf(partialSource)
    assign(log, [...sources.filter(isMuchFaster), partialSource].find(hasRoom))
  }
  // A source that has partly sent a batch discards it unless the next pull requests the same log. Such a source is
  // therefore given other logs only if that log has been assigned to it too.
  const isFree = (source: PullSource): boolean =>
    hasRoom(source) && (assigned.has(source) || !partialSources.has(source))
  for (const { log, sources, partialSource } of open) {
    if (partialSource !== undefined) continue
    assign(log, sources.filter(isFree).sort((a, b) => countOf(a) - countOf(b) || speedOf(b) - speedOf(a))[0])
  }
  return assigned
}

/**
 * Returns the peers that a log can be pulled from next. A snapshot must come from a single peer that supports them. So
 * must a resync, because another peer may have garbage-collected more tombstones, which would restart it.
 */
function getEligibleSources(owner: Member, { offers, latestSource }: WantedLog): PullSource[] {
  const all = [...offers.keys()]
  const isResyncing = owner.maxVersion < owner.gcVersion
  const capable = owner.log?.needsSnapshot === true ? all.filter(({ member }) => member.sendsSnapshots) : []
  if (latestSource !== undefined && (isResyncing ? all : capable).includes(latestSource)) return [latestSource]
  return capable.length > 0 ? capable : all
}

/**
 * Returns the peer that has already sent the most bytes of a log's next value, or undefined if that value hasn't
 * started to arrive.
 */
function findPartialSource(log: Member, sources: Iterable<PullSource>): PullSource | undefined {
  let partialSource: PullSource | undefined
  for (const source of sources) {
    const { unfinished, reassembler } = source
    const isCurrent = unfinished?.log === log && unfinished.version === log.maxVersion
    if (isCurrent && reassembler.bufferedBytes > (partialSource?.reassembler.bufferedBytes ?? 0)) partialSource = source
  }
  return partialSource
}
