import type { Member } from '../membership/member.js'
import type { MemberList } from '../membership/member-list.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'
import { viewValue } from '../state/value-heap.js'
import { RecordFlag, readFlags, isRecord, readCopy, readTimestamp, writeCopy } from './record.js'
import type { TableStore } from './store.js'
import { State, type TableEntry, type Table } from './table.js'
import { compareRecords, type RecordRange } from './winner.js'

/**
 * `copyDelayMs` is how long to wait for a table entry to appear in some peer's log before copying it to the local log.
 * `scanIntervalMs` is the interval between scans of the tables for such entries.
 */
const copyDelayMs = 500
const scanIntervalMs = 2_000
/** How long logs keep their table records for a joining 1.1.0 peer that has requested logs but isn't a member yet. */
const joinerRetentionMs = 10_000

/** The operations that {@link LogCopies} performs on the local log. */
export interface LocalLogWriter {
  /** Writes a copy of a table record to the local log. Returns false if there is no room for it. */
  copy(storedKey: string, record: Uint8Array, deadline: number, now: number): boolean
  withdraw(storedKey: string, now: number): void
  /** The maximum size of a record. */
  readonly maxValueBytes: number
}

/**
 * Keeps every table entry in some live peer's log for as long as any peer runs release 1.1.0, which reads tables only
 * from logs.
 *
 * - An entry that isn't in any live peer's log is copied to the local log. The key's hash decides which peer does this.
 * - A local record is deleted if another live peer's log has a newer one, or has the same one and that peer's name is
 *   lower.
 */
export class LogCopies {
  /** Logs keep their table records until this time, for a joining 1.1.0 peer that has requested logs. */
  keepForJoinerUntil = -Infinity
  readonly #store: TableStore
  readonly #memberList: MemberList
  readonly #localLog: LocalLogWriter
  #currentScan: Iterator<undefined> | undefined
  #nextScanAt = Infinity
  /**
   * The number of scans of the tables since the last change. Each scan makes a different peer responsible for copying
   * each key.
   */
  #scanCount = 0
  /** Keys whose record in the local log may have been superseded. Bounded by the size of that log. */
  readonly #replacedKeys = new Map<string, Table>()
  #checkReplacedAt = Infinity
  /** The result of {@link LogCopies.mustKeepRecords} and the current time, both as of the latest tick. */
  #areRecordsKept = false
  #now = 0

  constructor(store: TableStore, memberList: MemberList, localLog: LocalLogWriter) {
    this.#store = store
    this.#memberList = memberList
    this.#localLog = localLog
  }

  get nextWake(): number {
    return Math.min(this.#currentScan === undefined ? this.#nextScanAt : -Infinity, this.#checkReplacedAt)
  }

  /**
   * Whether logs must keep their table records. A peer on an earlier release might still have those records, and
   * wouldn't learn that they had been dropped.
   */
  mustKeepRecords(now: number): boolean {
    const mayLive = (member: Member): boolean =>
      member.introduced && member.state !== 'left' && !member.liveness.wasConnectionRefused
    return (
      now < this.keepForJoinerUntil ||
      this.#memberList.members().some((member) => lacksTableRepair(member) && mayLive(member))
    )
  }

  /** Whether a live peer builds its tables from logs. This excludes release 1.0.0, which has no tables. */
  get areCopiesNeeded(): boolean {
    return this.#memberList.members().some((member) => member.isLive && member.capabilities && lacksTableRepair(member))
  }

  /**
   * Schedules a scan for table entries that must be copied to the local log, because the membership changed or entries
   * arrived outside of any log.
   */
  scheduleScan(now: number): void {
    if (this.#store.isEmpty) return
    if (this.#nextScanAt === Infinity && this.#currentScan === undefined) this.#scanCount = 0
    this.#nextScanAt = Math.min(this.#nextScanAt, now + copyDelayMs)
  }

  /**
   * Immediately copies every table entry that isn't in a live peer's log to the local log. Used when a 1.1.0 peer is
   * joining, or this peer is leaving.
   */
  copyAll(now: number): void {
    this.keepForJoinerUntil = now + joinerRetentionMs
    const live = this.#getLiveMembers()
    for (const table of this.#store.all())
      for (const row of table.rows()) this.#reconcileRow(table, row, live, 'copy', now)
  }

  /** Called when a new write to a key has been merged. */
  onWriteMerged(table: Table, row: number, now: number): void {
    const { log } = this.#memberList.self
    if (log?.tableRecordBytes === 0 || !this.#areRecordsKept) return
    const storedKey = table.prefix + table.keyAt(row)
    if (log?.get(storedKey, now) === undefined) return
    this.#replacedKeys.set(storedKey, table)
    this.#checkReplacedAt = Math.min(this.#checkReplacedAt, now + copyDelayMs)
  }

  tick(now: number, isKeeping: boolean): void {
    this.#areRecordsKept = isKeeping
    if (now >= this.#checkReplacedAt) {
      const live = this.#getLiveMembers()
      for (const [storedKey, table] of this.#replacedKeys) {
        const row = table.find(storedKey.slice(table.prefix.length))
        if (row >= 0 && !this.#reconcileRow(table, row, live, 'check', now)) this.scheduleScan(now)
      }
      this.#replacedKeys.clear()
      this.#checkReplacedAt = Infinity
    }
    if (this.#currentScan === undefined && now >= this.#nextScanAt) {
      this.#nextScanAt = Infinity
      if (isKeeping) this.#currentScan = this.#scanTables()
    }
    this.#now = now
    if (this.#currentScan?.next().done === true) this.#currentScan = undefined
  }

  /** Examines all entries, spreading the work over several ticks. */
  *#scanTables(): Generator<undefined> {
    const scanNumber = this.#scanCount++
    let left = 0
    let isDone = true
    let [live, copiers, areCopiesNeeded] = [[] as Member[], [] as Member[], false]
    for (const table of this.#store.all()) {
      if (left <= 0) [live, copiers, areCopiesNeeded] = this.#getMemberSets()
      for (const row of table.rows()) {
        const isResponsible =
          areCopiesNeeded && copiers[(table.keyHashAt(row) + scanNumber) % copiers.length] === this.#memberList.self
        if (!this.#reconcileRow(table, row, live, isResponsible ? 'copy' : 'check', this.#now) && areCopiesNeeded)
          isDone = false
        if (++left < thresholds.maxLegacyCopies) continue
        thresholdHits.maxLegacyCopies++
        left = 0
        yield
        ;[live, copiers, areCopiesNeeded] = this.#getMemberSets()
      }
    }
    if (!isDone) this.#nextScanAt = Math.min(this.#nextScanAt, this.#now + scanIntervalMs)
  }

  #getMemberSets(): [live: Member[], copiers: Member[], areCopiesNeeded: boolean] {
    const live = this.#getLiveMembers()
    return [live, live.filter((member) => !lacksTableRepair(member)), this.areCopiesNeeded]
  }

  #getLiveMembers(): Member[] {
    return this.#memberList
      .members()
      .filter(({ isLive }) => isLive)
      .sort((a, b) => (a.name < b.name ? -1 : 1))
  }

  /**
   * Reconciles a table entry with the local log. If another live peer's log carries the entry, deletes the redundant
   * local record. If no live peer's log has the entry and `task` is `copy`, copies it to the local log. Returns false
   * if the entry still needs to be copied.
   */
  #reconcileRow(table: Table, row: number, live: readonly Member[], task: 'copy' | 'check', now: number): boolean {
    const storedKey = table.prefix + table.keyAt(row)
    const entry = table.at(row)
    const recordIn = (member: Member): Uint8Array | undefined => {
      const logged = member.log?.get(storedKey, now)
      return logged && viewValue(logged)
    }
    const { self } = this.#memberList
    const carrier = live.find((member) => isSameWrite(recordIn(member), entry.record))
    if (carrier !== undefined) {
      if (carrier !== self && recordIn(self) !== undefined) this.#localLog.withdraw(storedKey, now)
      return true
    }
    // An expired value usually needs no copy, because peers on release 1.1.0 expire values on their own. They need its
    // tombstone only to override a record that is still in some log.
    const isIdle = entry.state === State.expired && this.#memberList.members().every((member) => !recordIn(member))
    if (isIdle || entry.deadline <= now) return true
    return task === 'copy' && this.#localLog.copy(storedKey, this.#encodeCopy(entry), entry.deadline, now)
  }

  #encodeCopy({ author, record, proof: rest }: TableEntry): Uint8Array {
    if (author.name === this.#memberList.self.name) return record
    const proof = rest && author.credential && Uint8Array.from([...author.credential, ...rest])
    const copy = writeCopy({ origin: author.name, proof, record })
    // If the copy is too large, drop the proof rather than the value.
    return copy.length <= this.#localLog.maxValueBytes
      ? copy
      : writeCopy({ origin: author.name, proof: undefined, record })
  }
}

/** Whether a member doesn't support table repair. This is assumed until its capabilities are known. */
export function lacksTableRepair(member: Member): boolean {
  return member.capabilities?.additions.has('tables') !== true
}

/** Whether a record from a log is the same write as `record`, or a copy of it. */
function isSameWrite(logged: Uint8Array | undefined, record: Uint8Array): boolean {
  if (logged === undefined || !isRecord(logged) || readTimestamp(logged) !== readTimestamp(record)) return false
  const original = (readFlags(logged) & RecordFlag.origin) === 0 ? logged : readCopy(logged)?.record
  return original !== undefined && compareRecords(toRecordRange(original), toRecordRange(record)) === 0
}

function toRecordRange(source: Uint8Array): RecordRange {
  return { source, start: 0, end: source.length }
}
