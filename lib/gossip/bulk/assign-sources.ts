/** Which source is asked for which log. */
import type { Member } from '../membership/member.js'
import type { LogPosition } from '../state/resync.js'
import { listedLogsMax, type Reassembler } from '../wire/pull.js'
import type { PullWindow } from './window.js'

/** A pull names one log for so many bytes of its window, so that the lists stay small beside the content. */
const bytesPerLog = 256
/** Another source would begin a large value again, so it must be this many times faster. */
const restartGain = 2

/** A peer that has offered logs. */
export interface PullSource {
  readonly member: Member
  readonly window: PullWindow
  readonly reassembler: Reassembler
  /** The log of the unfinished batch in `reassembler`, and the version that the batch follows. */
  unfinished: { readonly log: Member; readonly version: number } | undefined
  pull: OpenPull | undefined
}

export interface OpenPull {
  readonly token: number
  /** The logs that are reserved for this pull, each with its position at the time of the request. */
  readonly logs: Map<Member, LogPosition>
  readonly heldBytes: number
  /** Whether the source has been silent for too long, so that its logs can be requested from others. */
  isLate: boolean
  /** When the pull becomes late or, if it already is, when it is abandoned. */
  dueAt: number
}

/** A log that is being pulled. */
export interface WantedLog {
  readonly offers: Map<PullSource, LogPosition>
  /** Highest offered version. Beyond it, broadcasts and small repairs are faster. */
  until: number
  /** Highest version that was offered with many records of tables; 0: none. */
  recordsUntil: number
  /** The highest number of events that a source has reported. */
  eventCount: number
  /** Whether a source reports the log's owner as stopped, so that the log grows no more. */
  hasEnded: boolean
  isRequested: boolean
  /** The source of the latest entries. */
  latest: PullSource | undefined
}

interface Limits {
  /** How many further pulls may begin. */
  readonly pulls: number
  /** Whether a source whose speed is unknown goes before the fastest one. */
  readonly mayTry: boolean
}

/** Spreads the logs that are not asked for over the idle sources, the fastest first. */
export function assignSources(logs: ReadonlyMap<Member, WantedLog>, limits: Limits): Map<PullSource, Member[]> {
  const assigned = new Map<PullSource, Member[]>()
  const countOf = (source: PullSource): number => assigned.get(source)?.length ?? 0
  const hasRoom = (source: PullSource): boolean =>
    assigned.has(source)
      ? countOf(source) < Math.min(listedLogsMax, source.window.bytes / bytesPerLog)
      : source.pull === undefined && assigned.size < limits.pulls
  const speedOf = ({ window }: PullSource): number => window.speed ?? (limits.mayTry ? Number.MAX_VALUE : 0)
  const assign = (log: Member, source: PullSource | undefined): void => {
    if (source !== undefined && assigned.get(source)?.push(log) === undefined) assigned.set(source, [log])
  }
  const holders = new Set<PullSource>()
  const open: { log: Member; sources: PullSource[]; holder: PullSource | undefined }[] = []
  for (const [log, { offers, latest, isRequested }] of logs) {
    // In a resync, another source may have collected more tombstones, and would begin the log again.
    const isBound = latest !== undefined && offers.has(latest) && log.maxVersion < log.gcVersion
    const sources = isBound ? [latest] : [...offers.keys()]
    const holder = holderOf(log, sources)
    if (holder !== undefined) holders.add(holder)
    if (!isRequested) open.push({ log, sources, holder })
  }
  for (const { log, sources, holder } of open) {
    if (holder === undefined) continue
    const isMuchFaster = (source: PullSource): boolean =>
      !holders.has(source) && speedOf(source) > restartGain * speedOf(holder)
    assign(log, [...sources.filter(isMuchFaster), holder].find(hasRoom))
  }
  // A source drops its unfinished batch if a pull leaves out that log.
  const isFree = (source: PullSource): boolean => hasRoom(source) && (assigned.has(source) || !holders.has(source))
  for (const { log, sources, holder } of open) {
    if (holder !== undefined) continue
    assign(log, sources.filter(isFree).sort((a, b) => countOf(a) - countOf(b) || speedOf(b) - speedOf(a))[0])
  }
  return assigned
}

/** The source that has sent most of the next value of a log. */
function holderOf(log: Member, sources: Iterable<PullSource>): PullSource | undefined {
  let holder: PullSource | undefined
  for (const source of sources) {
    const { unfinished, reassembler } = source
    const isCurrent = unfinished?.log === log && unfinished.version === log.maxVersion
    if (isCurrent && reassembler.heldBytes > (holder?.reassembler.heldBytes ?? 0)) holder = source
  }
  return holder
}
