/** Decides which source to pull each log from. */
import type { Member } from '../membership/member.js'
import type { LogPosition } from '../state/resync.js'
import { maxListedLogs, type PullReassembler } from '../wire/pull.js'
import type { PullWindow } from './window.js'

/** A pull lists one log per this many bytes of its window, to keep the list small compared with the content. */
const bytesPerLog = 256
/** Switching sources restarts a large value, so the new source must be this many times faster. */
const minSpeedupToSwitch = 2

/** A peer that has offered logs. */
export interface PullSource {
  readonly member: Member
  readonly window: PullWindow
  readonly reassembler: PullReassembler
  /** The log of the unfinished batch in `reassembler`, and the version that the batch follows. */
  unfinished: { readonly log: Member; readonly version: number } | undefined
  pull: OpenPull | undefined
}

export interface OpenPull {
  readonly token: number
  /** The logs that are reserved for this pull, each with its position at the time of the request. */
  readonly logs: Map<Member, LogPosition>
  readonly bufferedBytes: number
  /** Whether the source has been silent for too long, so that its logs can be requested from others. */
  isLate: boolean
  /** When the pull becomes late or, if it already is, when it is abandoned. */
  dueAt: number
}

/** A log that is being pulled. */
export interface WantedLog {
  readonly offers: Map<PullSource, LogPosition>
  /**
   * The highest offered version. The pull stops there, because later entries arrive faster through broadcasts and small
   * repairs.
   */
  targetVersion: number
  /** The highest version that was offered with many table records, or 0 if there is none. */
  tableRecordsVersion: number
  /** The highest event count that any source has reported. */
  eventCount: number
  /** Whether a source has reported the log's owner as stopped, in which case the log no longer grows. */
  hasOwnerStopped: boolean
  isRequested: boolean
  /** The source that delivered the latest entries. */
  latestSource: PullSource | undefined
}

interface AssignmentLimits {
  /** How many additional pulls may start. */
  readonly pulls: number
  /** Whether to try a source of unknown speed in preference to the fastest one. */
  readonly mayTryNewSource: boolean
}

/** Distributes the logs that haven't been requested across the idle sources, fastest first. */
export function assignSources(
  logs: ReadonlyMap<Member, WantedLog>,
  limits: AssignmentLimits,
): Map<PullSource, Member[]> {
  const assigned = new Map<PullSource, Member[]>()
  const countOf = (source: PullSource): number => assigned.get(source)?.length ?? 0
  const hasRoom = (source: PullSource): boolean =>
    assigned.has(source)
      ? countOf(source) < Math.min(maxListedLogs, source.window.bytes / bytesPerLog)
      : source.pull === undefined && assigned.size < limits.pulls
  const speedOf = ({ window }: PullSource): number => window.speed ?? (limits.mayTryNewSource ? Number.MAX_VALUE : 0)
  const assign = (log: Member, source: PullSource | undefined): void => {
    if (source !== undefined && assigned.get(source)?.push(log) === undefined) assigned.set(source, [log])
  }
  const partialSources = new Set<PullSource>()
  const open: { log: Member; sources: PullSource[]; partialSource: PullSource | undefined }[] = []
  for (const [log, { offers, latestSource, isRequested }] of logs) {
    // A resync stays with its source, because another one may have collected more tombstones and would restart it.
    const isBound = latestSource !== undefined && offers.has(latestSource) && log.maxVersion < log.gcVersion
    const sources = isBound ? [latestSource] : [...offers.keys()]
    const partialSource = findPartialSource(log, sources)
    if (partialSource !== undefined) partialSources.add(partialSource)
    if (!isRequested) open.push({ log, sources, partialSource })
  }
  for (const { log, sources, partialSource } of open) {
    if (partialSource === undefined) continue
    const isMuchFaster = (source: PullSource): boolean =>
      !partialSources.has(source) && speedOf(source) > minSpeedupToSwitch * speedOf(partialSource)
    assign(log, [...sources.filter(isMuchFaster), partialSource].find(hasRoom))
  }
  // A source drops its unfinished batch if a pull leaves out that log.
  const isFree = (source: PullSource): boolean =>
    hasRoom(source) && (assigned.has(source) || !partialSources.has(source))
  for (const { log, sources, partialSource } of open) {
    if (partialSource !== undefined) continue
    assign(log, sources.filter(isFree).sort((a, b) => countOf(a) - countOf(b) || speedOf(b) - speedOf(a))[0])
  }
  return assigned
}

/** Returns the source that has sent the most bytes of a log's next value. */
function findPartialSource(log: Member, sources: Iterable<PullSource>): PullSource | undefined {
  let partialSource: PullSource | undefined
  for (const source of sources) {
    const { unfinished, reassembler } = source
    const isCurrent = unfinished?.log === log && unfinished.version === log.maxVersion
    if (isCurrent && reassembler.bufferedBytes > (partialSource?.reassembler.bufferedBytes ?? 0)) partialSource = source
  }
  return partialSource
}
