import type { Member } from '../membership/member.js'
import type { MemberList } from '../membership/member-list.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'
import { valueOf } from '../state/value-heap.js'
import { Flag, flagsOf, isRecord, readCopy, stampOf, writeCopy } from './record.js'
import type { TableStore } from './store.js'
import { State, type Reading, type Table } from './table.js'
import { compareRecords, type RecordRange } from './winner.js'

/** Time that a record has to arrive in a log before it is copied, and between two passes. */
const settleMs = 500
const turnMs = 2_000
/** For so long a newcomer that has asked for logs counts, although it is no member yet. */
const strangerMs = 10_000

/** The own log, as {@link LogCopies} changes it. */
export interface OwnLog {
  /** Writes a copy. Returns false if there is no room for it. */
  copy(stored: string, record: Uint8Array, deadline: number, now: number): boolean
  withdraw(stored: string, now: number): void
  /** Largest record. */
  readonly maxValueBytes: number
}

/**
 * Keeps all entries in the logs of live peers, for as long as a peer of release 1.1.0 lives. That reads only logs.
 *
 * - An entry that no live log holds is copied to the own one. The hash of its key says whose turn it is.
 * - An own record is withdrawn when a live log has a later one, or the same one under a lower name.
 */
export class LogCopies {
  /** Until when a newcomer counts that has asked for logs. */
  strangerUntil = -Infinity
  readonly #store: TableStore
  readonly #memberList: MemberList
  readonly #own: OwnLog
  #pass: Iterator<undefined> | undefined
  #passAt = Infinity
  /** Number of passes since the last change; it rotates the turns. */
  #passes = 0
  /** Keys whose record in the own log may have been replaced. Bounded by that log. */
  readonly #replaced = new Map<string, Table>()
  #replacedAt = Infinity
  /** As of the latest tick: the result of {@link LogCopies.areKept}, and the time. */
  #isKeeping = false
  #now = 0

  constructor(store: TableStore, memberList: MemberList, own: OwnLog) {
    this.#store = store
    this.#memberList = memberList
    this.#own = own
  }

  get nextWake(): number {
    return Math.min(this.#pass === undefined ? this.#passAt : -Infinity, this.#replacedAt)
  }

  /** Whether logs must keep their records: an earlier release may still hold them, and would miss their removal. */
  areKept(now: number): boolean {
    const mayLive = (member: Member): boolean =>
      member.introduced && member.state !== 'left' && !member.liveness.wasRefused
    return (
      now < this.strangerUntil || this.#memberList.members().some((member) => readsOnlyLogs(member) && mayLive(member))
    )
  }

  /** Whether a live peer merges its tables from logs. The first release has no tables. */
  get areNeeded(): boolean {
    return this.#memberList.members().some((member) => member.isLive && member.capabilities && readsOnlyLogs(member))
  }

  /** The members have changed, or entries have come that no log has carried. */
  review(now: number): void {
    if (this.#store.isEmpty) return
    if (this.#passAt === Infinity && this.#pass === undefined) this.#passes = 0
    this.#passAt = Math.min(this.#passAt, now + settleMs)
  }

  /** Copies all at once: such a peer is about to get the list of logs, or this one leaves. */
  copyAll(now: number): void {
    this.strangerUntil = now + strangerMs
    const live = this.#live()
    for (const table of this.#store.all()) for (const row of table.rows()) this.#examine(table, row, live, 'copy', now)
  }

  /** A key has another write. */
  merged(table: Table, row: number, now: number): void {
    const { space } = this.#memberList.self
    if (space?.sharedBytes === 0 || !this.#isKeeping) return
    const stored = table.prefix + table.keyAt(row)
    if (space?.get(stored, now) === undefined) return
    this.#replaced.set(stored, table)
    this.#replacedAt = Math.min(this.#replacedAt, now + settleMs)
  }

  tick(now: number, isKeeping: boolean): void {
    this.#isKeeping = isKeeping
    if (now >= this.#replacedAt) {
      const live = this.#live()
      for (const [stored, table] of this.#replaced) {
        const row = table.find(stored.slice(table.prefix.length))
        if (row >= 0 && !this.#examine(table, row, live, 'check', now)) this.review(now)
      }
      this.#replaced.clear()
      this.#replacedAt = Infinity
    }
    if (this.#pass === undefined && now >= this.#passAt) {
      this.#passAt = Infinity
      if (isKeeping) this.#pass = this.#walk()
    }
    this.#now = now
    if (this.#pass?.next().done === true) this.#pass = undefined
  }

  /** Examines all entries, some in each tick. */
  *#walk(): Generator<undefined> {
    const turn = this.#passes++
    let left = 0
    let isDone = true
    let [live, copiers, areNeeded] = [[] as Member[], [] as Member[], false]
    for (const table of this.#store.all()) {
      if (left <= 0) [live, copiers, areNeeded] = this.#survey()
      for (const row of table.rows()) {
        const isOwnTurn = areNeeded && copiers[(table.keyHashAt(row) + turn) % copiers.length] === this.#memberList.self
        if (!this.#examine(table, row, live, isOwnTurn ? 'copy' : 'check', this.#now) && areNeeded) isDone = false
        if (++left < thresholds.copiedMax) continue
        crossings.copiedMax++
        left = 0
        yield
        ;[live, copiers, areNeeded] = this.#survey()
      }
    }
    if (!isDone) this.#passAt = Math.min(this.#passAt, this.#now + turnMs)
  }

  #survey(): [live: Member[], copiers: Member[], areNeeded: boolean] {
    const live = this.#live()
    return [live, live.filter((member) => !readsOnlyLogs(member)), this.areNeeded]
  }

  #live(): Member[] {
    return this.#memberList
      .members()
      .filter(({ isLive }) => isLive)
      .sort((a, b) => (a.name < b.name ? -1 : 1))
  }

  /** Applies both rules to a row. Returns false if it still needs a copy. */
  #examine(table: Table, row: number, live: readonly Member[], task: 'copy' | 'check', now: number): boolean {
    const stored = table.prefix + table.keyAt(row)
    const reading = table.at(row)
    const recordIn = (member: Member): Uint8Array | undefined => {
      const entry = member.space?.get(stored, now)
      return entry && valueOf(entry)
    }
    const { self } = this.#memberList
    const carrier = live.find((member) => isSame(recordIn(member), reading.record))
    if (carrier !== undefined) {
      if (carrier !== self && recordIn(self) !== undefined) this.#own.withdraw(stored, now)
      return true
    }
    // Such a peer ends an expired value itself. It needs the end only against a record that it still reads.
    const isIdle = reading.state === State.ended && this.#memberList.members().every((member) => !recordIn(member))
    if (isIdle || reading.deadline <= now) return true
    return task === 'copy' && this.#own.copy(stored, this.#copyOf(reading), reading.deadline, now)
  }

  #copyOf({ author, record, proof: rest }: Reading): Uint8Array {
    if (author.name === this.#memberList.self.name) return record
    const proof = rest && author.credential && Uint8Array.from([...author.credential, ...rest])
    const copy = writeCopy({ origin: author.name, proof, record })
    // The value matters more than the proof.
    return copy.length <= this.#own.maxValueBytes ? copy : writeCopy({ origin: author.name, proof: undefined, record })
  }
}

/** Whether a member cannot repair tables. That is assumed until its announcement has arrived. */
export function readsOnlyLogs(member: Member): boolean {
  return member.capabilities?.additions.has('tables') !== true
}

/** Whether the record in a log is a certain write. */
function isSame(logged: Uint8Array | undefined, record: Uint8Array): boolean {
  if (logged === undefined || !isRecord(logged) || stampOf(logged) !== stampOf(record)) return false
  const original = (flagsOf(logged) & Flag.origin) === 0 ? logged : readCopy(logged)?.record
  return original !== undefined && compareRecords(whole(original), whole(record)) === 0
}

function whole(source: Uint8Array): RecordRange {
  return { source, start: 0, end: source.length }
}
