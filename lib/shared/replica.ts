import type { BorrowedBytes } from '../gossip/borrowed.js'
import { decodeText, encodeText } from '../gossip/bytes.js'
import type { LastValue, Notice } from '../gossip/effects.js'
import { isInherited } from '../gossip/entry.js'
import { TelepathineError } from '../gossip/errors.js'
import type { Gossip } from '../gossip/gossip.js'
import { hash32 } from '../gossip/hash.js'
import type { Omission } from '../gossip/omissions.js'
import type { RawRecord } from '../gossip/rawrecord.js'
import { crossings, thresholds } from '../gossip/thresholds.js'
import { stampOf, type Stamps } from '../peer/stamps.js'
import {
  compareContent, deletion, endOf, headBytes, inherited, isDeletion, isLasting, markValue, originOf, proofIn,
  stampOfRecord,
} from './record.js'
import { type Winner, Winners } from './winners.js'

/** How long a write without a carrier may wait for the log that replaces it, before it is taken over. */
const settleMs = 1_000
/** How much longer each further peer waits before it takes over a write in place of the one whose turn it is. */
const turnMs = 2_000
/** Time between two checks while something is to be taken over. */
const checkMs = 500
/** How long deletions hold by default. */
export const deletedMs = 24 * 3_600_000
/** Share of `forgetAfterMs` after which the writes of a dead peer are taken over. */
const deadShare = 1 / 4

/** The own log, under any name of the peer. */
const self = ''

/** What tables are for: the letter behind the NUL of their keys. */
export type TableKind = 'M' | 'C' | 'B'

/** What {@link Replica} uses of the protocol. */
export type Logs = Pick<Gossip, 'config' | 'name' | 'get' | 'last' | 'isProven' | 'set' | 'delete' | 'keys' | 'peers'>

/** A write that is in no log that this peer knows. */
interface Lost {
  readonly record: Uint8Array
  readonly proof: Uint8Array | undefined
  /** Infinity: it does not expire. */
  deadline: number
  since: number
  /** Whether a log must carry it. The memory of an expired value is needed only to hide an earlier one. */
  isNeeded: boolean | undefined
}

/** A winning write, to be read. */
export interface Reading {
  readonly record: Uint8Array
  /** On the clock of `now`; undefined: it does not expire. */
  readonly deadline: number | undefined
}

/** Hears of the changes of a table. */
export interface TableListener {
  /** Whether anybody wants to know. Most changes are cheaper if not. */
  isWanted(): boolean
  /** A key has another value. Undefined: it has none. */
  changed(key: string, reading: Reading | undefined, by: string): void
}

/** One shared table: a map, a counter. */
export class Table {
  /** What the stored names of its keys begin with. */
  readonly prefix: string
  readonly prefixBytes: Uint8Array
  readonly held: Winners
  listener: TableListener | undefined
  /** Whether the program uses it. Others can go when they are empty. */
  isAsked = false

  constructor(prefix: string, hashSeed: number) {
    this.held = new Winners(hashSeed, prefix)
    this.prefix = prefix
    this.prefixBytes = encodeText(prefix)
  }

  /** Number of keys with a value. */
  get size(): number {
    return this.held.valueCount
  }
}

/**
 * Tables that every peer can write, merged from the logs of all peers.
 *
 * A write is a record in its writer's log, under a key that names table and key. Of all records for a key the one with
 * the highest stamp wins, on every peer. This class only remembers which log carries it. The rules:
 *
 * 1. A write gets a stamp above that of the write that it replaces. So it wins, even if a clock is wrong.
 * 2. A peer deletes its own record when it knows a later one in the log of a live peer. So the cluster keeps one copy.
 * 3. A winning record that disappears from its log stays valid here until a later one is known: the two travel
 *    separately, and their log may have been dropped.
 * 4. If no log carries a winning record, or only that of a peer that is gone, a live peer writes it to its own log with
 *    the same stamp. All know whose turn it is. If that peer does not do it, the next one does.
 * 5. Of two equal copies, as after a partition, the one of the peer with the lower name stays.
 * 6. A deletion is a record with a lifetime. It wins over earlier values like any other.
 *
 * Rules 2 and 5 never remove the last copy: a peer gives up its record only for another one that ranks higher.
 */
export class Replica {
  readonly #logs: Logs
  readonly #stamps: Stamps
  readonly #tables = new Map<string, Table>()
  #latest: Table | undefined
  /** Called for each change of any table, if set. */
  changed: ((kind: TableKind, name: string, key: string) => void) | undefined
  /** Winning records that are in no log, by key. */
  readonly #lost = new Map<string, Lost>()
  /** Highest stamp of the writes that were forgotten. Later writes are above it. */
  #floor = 0
  /** Whether writes wait that need no time to settle. */
  #isUrgent = false
  /** Own records that a later one of another peer has replaced. */
  readonly #surplus = new Set<string>()
  /** Peers that died or left, and from when on their writes are taken over; Infinity: all have been. */
  readonly #gone = new Map<string, { readonly from: number; isDone: boolean }>()

  constructor(logs: Logs, stamps: Stamps) {
    this.#logs = logs
    this.#stamps = stamps
  }

  /** Finds or creates a table. The name must not contain a NUL. */
  table(kind: TableKind, name: string): Table {
    const table = this.#table(`\0${kind}${name}\0`)
    table.isAsked = true
    return table
  }

  /** A table that has entries or was asked for. Does not create it, nor keep it. */
  known(kind: TableKind, name: string): Table | undefined {
    return this.#tables.get(`\0${kind}${name}\0`)
  }

  #table(prefix: string): Table {
    let table = this.#tables.get(prefix)
    if (table === undefined) this.#tables.set(prefix, (table = new Table(prefix, this.#logs.config.hashSeed)))
    return table
  }

  /** The tables that have entries, deletions included, or were asked for. */
  tables(kind: TableKind): { readonly name: string; readonly table: Table }[] {
    const prefix = `\0${kind}`
    return [...this.#tables.values()].flatMap((table) =>
      table.prefix.startsWith(prefix) ? { name: table.prefix.slice(2, -1), table } : [])
  }

  #tableOf(stored: string): Table | undefined {
    if (this.#latest !== undefined && stored.startsWith(this.#latest.prefix)) return this.#latest
    const end = stored.indexOf('\0', 2)
    if (end < 0) return undefined
    return (this.#latest = this.#table(stored.slice(0, end + 1)))
  }

  /** The table of a received record, if it belongs to one. */
  #tableOfRaw(raw: RawRecord): Table | undefined {
    if (this.#latest !== undefined && raw.keyStartsWith(this.#latest.prefixBytes)) return this.#latest
    const stored = decodeText(raw.source, raw.keyStart, raw.keyEnd)
    return isInherited(stored) ? this.#tableOf(stored) : undefined
  }

  // ---- reading

  /** The winning write of a key; undefined if it has no value. */
  read(table: Table, key: string, now: number): Reading | undefined {
    const stored = table.prefix + key
    const held = table.held.get(stored)
    return held === undefined || held.isDeleted ? undefined : this.#read(stored, held, now)
  }

  /** The keys with a value. */
  *keys(table: Table, now: number): IterableIterator<string> {
    for (const [stored, held] of table.held) {
      if (!held.isDeleted && this.#read(stored, held, now) !== undefined) yield stored.slice(table.prefix.length)
    }
  }

  /** The stamp of the latest known write of a key, deletions included; 0: none. */
  stampOf(table: Table, key: string): number {
    return table.held.get(table.prefix + key)?.stamp ?? 0
  }

  #read(stored: string, held: Winner, now: number): Reading | undefined {
    const lost = this.#lost.get(stored)
    if (lost === undefined) {
      const found = this.#logs.get(this.#nameOf(held.carrier), stored, now)
      return found && { record: found.value, deadline: found.deadline }
    }
    if (lost.deadline <= now) return undefined
    return { record: lost.record, deadline: lost.deadline === Infinity ? undefined : lost.deadline }
  }

  /**
   * The peer that made the winning write of a key. With certificates that is proven: if a record lacks the proof, it is
   * the peer that took it over.
   */
  writerOf(table: Table, key: string, { record }: Reading): string {
    const stored = table.prefix + key
    return this.#writerOf(stored, table.held.get(stored)?.carrier ?? self, record)
  }

  #writerOf(stored: string, carriedBy: string, record: Uint8Array): string {
    const carrier = this.#nameOf(carriedBy)
    const origin = originOf(record)
    if (origin === undefined || !this.#logs.config.identified) return origin ?? carrier
    const proven = proofIn(record)
    if (proven === undefined) return carrier
    return this.#logs.isProven(origin, proven.proof, stored, proven.original) ? origin : carrier
  }

  #nameOf(carrier: string): string {
    return carrier === self ? this.#logs.name : carrier
  }

  // ---- writing

  /**
   * Writes a value. The record has `headBytes` free bytes at its beginning. Returns and throws like `Gossip.set`.
   */
  write(table: Table, key: string, record: BorrowedBytes, ttlMs: number | undefined, now: number): boolean {
    const stored = table.prefix + key
    const held = table.held.get(stored)
    this.#stamps.write(record, this.#after(held))
    markValue(record, ttlMs !== undefined && held !== undefined && this.#outlasts(stored, held, now + ttlMs, now))
    return this.#writeOwn(table, stored, record, ttlMs, now)
  }

  /** Deletes a key for `lastsMs`. Returns false if it has no value. */
  delete(table: Table, key: string, lastsMs: number, now: number): boolean {
    if (this.read(table, key, now) === undefined) return false
    this.mark(table, key, lastsMs, now)
    return true
  }

  /** Writes a deletion, whether or not there is a value. Its stamp is above `known`. */
  mark(table: Table, key: string, lastsMs: number, now: number, known = 0): void {
    const stored = table.prefix + key
    const record = deletion()
    this.#stamps.write(record, Math.max(known, this.#after(table.held.get(stored))))
    this.#writeOwn(table, stored, record, lastsMs, now)
  }

  /** A stamp that a write must exceed. It differs by peer, so that two concurrent writes rarely get the same one. */
  #after(held: Winner | undefined): number {
    return (held?.stamp ?? this.#floor) + (hash32(this.#logs.name, 0) & 0x3ff)
  }

  #writeOwn(table: Table, stored: string, record: BorrowedBytes, ttlMs: number | undefined, now: number): boolean {
    const stamp = stampOf(record)
    const isDeleted = isDeletion(record)
    const isWithinBudget = this.#logs.set(stored, record, ttlMs, now)
    this.#adopt(table, stored, table.held.get(stored), self, stamp, isDeleted)
    if (!this.#isWatched(table)) return isWithinBudget
    // Listeners read the record later, when the encoder has reused its buffer.
    const deadline = ttlMs === undefined ? undefined : now + ttlMs
    this.#report(table, stored, self, { record: new Uint8Array(record), deadline })
    return isWithinBudget
  }

  /** Whether the present write, with its memory, lasts beyond a time. */
  #outlasts(stored: string, held: Winner, until: number, now: number): boolean {
    const reading = this.#read(stored, held, now)
    return reading !== undefined && (reading.deadline ?? Infinity) > until
  }

  // ---- what other peers did

  /**
   * For `Gossip.absorb`: adopts the first record of a key, unless the change must be reported. A newcomer receives
   * little else, and saves a notice for each. Earlier notices may follow, but stamps decide in any order.
   */
  readonly absorb = (peer: string, raw: RawRecord): boolean => {
    const table = this.#tableOfRaw(raw)
    if (table === undefined || this.#isWatched(table) || (this.#gone.size > 0 && this.#gone.has(peer))) return false
    const stamp = stampOfRecord(raw.source, raw.valueStart, raw.valueEnd)
    return stamp !== undefined && table.held.setNew(raw, peer, stamp, isDeletion(raw.source, raw.valueStart))
  }

  /** Handles the notices of the protocol, in order. */
  notices(batch: readonly Notice[], now: number): void {
    for (const notice of batch) {
      switch (notice.kind) {
        case 'set':
          if (isInherited(notice.key)) this.#heard(notice.peer, notice.key, notice.value, notice.deadline, now)
          break
        case 'delete':
          if (notice.last !== undefined) this.#vanished(notice.peer, notice.key, notice.last, now)
          break
        case 'expired':
          if (isInherited(notice.key)) this.#expired(notice.peer, notice.key, notice.value, now)
          break
        case 'omitted':
          this.#omitted(notice.peer, notice.omission, notice.cause === 'maxStateBytes')
          break
        case 'peer:new':
          // one that is dead already is not reported as stopped
          this.#gone.set(notice.peer, { from: now + this.#deadMs, isDone: false })
          this.#dropped(notice.peer, now)
          break
        case 'peer:start':
          this.#gone.delete(notice.peer)
          this.#returned(notice.peer, now)
          break
        case 'peer:forgotten':
          this.#gone.delete(notice.peer)
          this.#dropped(notice.peer, now)
          break
        case 'peer:stop':
          this.#gone.set(notice.peer, { from: now + (notice.reason === 'left' ? 0 : this.#deadMs), isDone: false })
          break
        default:
      }
    }
  }

  /** The former log of a peer is gone, so no other record replaces its writes. They are taken over at once. */
  #dropped(peer: string, now: number): void {
    for (const [stored, lost] of this.#lost) {
      if (this.#tableOf(stored)?.held.get(stored)?.carrier !== peer) continue
      lost.since = now - settleMs
      this.#isUrgent = true
    }
  }

  /** A peer is alive. Of two equal copies, its own may be the one that stays now. */
  #returned(peer: string, now: number): void {
    for (const stored of this.#logs.keys(peer, now)) {
      const found = isInherited(stored) ? this.#logs.get(peer, stored, now) : undefined
      if (found !== undefined) this.#heard(peer, stored, found.value, found.deadline, now)
    }
  }

  get #deadMs(): number {
    return this.#logs.config.forgetAfterMs * deadShare
  }

  /** The log of a peer has a new record. */
  #heard(peer: string, stored: string, record: Uint8Array, deadline: number | undefined, now: number): void {
    const table = this.#tableOf(stored)
    const stamp = stampOfRecord(record)
    if (table === undefined || stamp === undefined) return
    const held = table.held.get(stored)
    const gone = this.#gone.size > 0 ? this.#gone.get(peer) : undefined
    if (gone !== undefined) gone.isDone = false
    if (held !== undefined && stamp <= held.stamp) {
      const order = stamp - held.stamp || this.#compareEqual(stored, held, record, now)
      if (order < 0) return this.#hides(stored, now)
      if (order === 0) {
        if (this.#isBetterCarrier(peer, stored, held)) this.#adopt(table, stored, held, peer, stamp, held.isDeleted)
        return
      }
    }
    this.#adopt(table, stored, held, peer, stamp, isDeletion(record))
    this.#report(table, stored, peer, { record, deadline })
  }

  /** A record exceeds a limit of this peer. It still hides earlier ones; without room, only those that are here. */
  #omitted(peer: string, { key: stored, head }: Omission, lacksRoom: boolean): void {
    const table = this.#tableOf(stored)
    const held = table?.held.get(stored)
    if (table === undefined || head.length < headBytes || (lacksRoom && held === undefined)) return
    if (stampOf(head) <= (held?.stamp ?? 0)) return
    this.#adopt(table, stored, held, peer, stampOf(head), true)
    if (held?.isDeleted === false) this.#report(table, stored, peer, { record: deletion(), deadline: undefined })
  }

  /** An earlier record has turned up. If only a memory hides it, that must go to a log. */
  #hides(stored: string, now: number): void {
    const lost = this.#lost.get(stored)
    if (lost === undefined || lost.isNeeded === true) return
    lost.isNeeded = true
    lost.deadline = now + deletedMs
  }

  /** Orders a record and the winning one, which has the same stamp. */
  #compareEqual(stored: string, held: Winner, record: Uint8Array, now: number): number {
    const known = this.#read(stored, held, now)
    // the log can have another record already, whose notice follows
    const deleted = Number(isDeletion(record)) - Number(held.isDeleted)
    if (deleted !== 0) return deleted
    // the value has expired here, and a copy may last some milliseconds longer
    return known === undefined ? -1 : compareContent(record, known.record)
  }

  /** Whether of two equal copies the one of this peer stays. */
  #isBetterCarrier(peer: string, stored: string, held: Winner): boolean {
    if (this.#lost.has(stored)) return true
    if (held.carrier === peer) return false
    const isGone = this.#gone.has(peer)
    if (isGone !== this.#gone.has(held.carrier)) return !isGone
    return this.#nameOf(peer) < this.#nameOf(held.carrier)
  }

  #adopt(
    table: Table, stored: string, held: Winner | undefined, carrier: string, stamp: number, isDeleted: boolean,
  ): void {
    table.held.set(stored, carrier, stamp, isDeleted)
    if (held === undefined) return
    const wasLost = this.#lost.delete(stored)
    if (carrier === self) this.#surplus.delete(stored)
    else if (held.carrier === self && !wasLost) this.#surplus.add(stored)
  }

  /** A record is no longer in its log. */
  #vanished(peer: string, stored: string, { value, deadline = Infinity, proof }: LastValue, now: number): void {
    const held = this.#tableOf(stored)?.held.get(stored)
    if (held === undefined || this.#lost.has(stored) || held.carrier !== peer) return
    if (stampOfRecord(value) !== held.stamp) return
    this.#lost.set(stored, { record: value, proof, deadline, since: now, isNeeded: true })
  }

  /** The lifetime of a record has ended. */
  #expired(peer: string, stored: string, record: Uint8Array, now: number): void {
    const table = this.#tableOf(stored)
    const held = table?.held.get(stored)
    // the notice can follow a later write to the same log
    if (table === undefined || held === undefined || held.stamp !== stampOfRecord(record)) return
    if (this.#lost.has(stored)) return
    if (this.#nameOf(held.carrier) === peer) this.#end(table, stored, held, record, now)
  }

  /** A winning write has expired. A value leaves a deletion, so that no earlier value returns. */
  #end(table: Table, stored: string, held: Winner, record: Uint8Array, now: number): void {
    if (held.isDeleted) {
      if (this.#lost.get(stored)?.isNeeded === false) crossings.endedMs++
      table.held.delete(stored)
      this.#lost.delete(stored)
      this.#floor = Math.max(this.#floor, held.stamp)
      this.#elect(stored, now)
      if (table.held.size > 0 || table.isAsked) return
      this.#tables.delete(table.prefix)
      if (this.#latest === table) this.#latest = undefined
      return
    }
    const isNeeded = isLasting(record) || undefined
    const deadline = now + (isNeeded ? deletedMs : thresholds.endedMs)
    table.held.set(stored, held.carrier, held.stamp, true)
    const end = endOf(record)
    this.#lost.set(stored, { record: end, proof: undefined, deadline, since: now, isNeeded })
    this.#report(table, stored, held.carrier, { record: end, deadline })
  }

  /** Nothing hides the records of a key any more: the highest one is valid again, if a log still has any. */
  #elect(stored: string, now: number): void {
    for (const peer of [this.#logs.name, ...this.#logs.peers('all')]) {
      const found = this.#logs.get(peer, stored, now)
      if (found === undefined) continue
      this.#heard(peer === this.#logs.name ? self : peer, stored, found.value, found.deadline, now)
    }
  }

  #isWatched(table: Table): boolean {
    return this.changed !== undefined || table.listener?.isWanted() === true
  }

  /** The winning write of a key is another one now. */
  #report(table: Table, stored: string, carrier: string, reading: Reading): void {
    if (!this.#isWatched(table)) return
    const key = stored.slice(table.prefix.length)
    this.changed?.(table.prefix.charAt(1) as TableKind, table.prefix.slice(2, -1), key)
    if (table.listener?.isWanted() !== true) return
    const by = this.#writerOf(stored, carrier, reading.record)
    table.listener.changed(key, isDeletion(reading.record) ? undefined : reading, by)
  }

  /** Deletes own records that a later one has replaced. That can wait: the later one should spread first. */
  #withdraw(now: number): void {
    for (const stored of this.#surplus) {
      const held = this.#tableOf(stored)?.held.get(stored)
      if (held !== undefined && (this.#lost.has(stored) || this.#gone.has(held.carrier))) continue
      this.#surplus.delete(stored)
      if (held?.carrier !== self) this.#logs.delete(stored, now, true)
    }
  }

  // ---- taking over

  /** When to call `tick`; Infinity: never. */
  nextTick(now: number): number {
    if (this.#isUrgent) return now
    if (this.#lost.size > 0 || this.#surplus.size > 0) return now + checkMs
    let next = Infinity
    for (const { from, isDone } of this.#gone.values()) if (!isDone) next = Math.min(next, from)
    return Math.max(next, now + checkMs)
  }

  /** Takes over the writes whose turn has come. */
  tick(now: number): void {
    this.#isUrgent = false
    const live = [this.#logs.name, ...this.#logs.peers('live')].sort()
    const place = live.indexOf(this.#logs.name)
    /** Whether it is this peer's turn. A restarted carrier has none: it no longer knows the write. */
    const isDue = (stored: string, { carrier }: Winner, since: number): boolean => {
      const former = live.indexOf(carrier)
      const count = live.length - (former < 0 ? 0 : 1)
      const own = place - (former >= 0 && former < place ? 1 : 0)
      return now >= since + ((own + (hash32(stored, 0) % count)) % count) * turnMs
    }
    let left = thresholds.takenOverMax
    for (const [stored, lost] of this.#lost) {
      const table = this.#tableOf(stored) as Table
      const held = table.held.get(stored) as Winner
      if (lost.deadline <= now) this.#end(table, stored, held, lost.record, now)
      else if (left > 0 && lost.isNeeded !== false && isDue(stored, held, lost.since + settleMs)) {
        this.#takeOver(table, stored, held, live, now)
        left--
      }
    }
    for (const [peer, gone] of this.#gone) {
      if (gone.isDone || now < gone.from) continue
      gone.isDone = true
      for (const table of this.#tables.values()) {
        for (const [stored, held] of table.held.carriedBy(peer)) {
          if (this.#lost.has(stored)) continue
          const isTaken = left > 0 && isDue(stored, held, gone.from + settleMs) &&
            this.#takeOver(table, stored, held, live, now)
          if (isTaken) left--
          else gone.isDone = false
        }
      }
    }
    if (left === 0) crossings.takenOverMax++
    this.#withdraw(now)
  }

  /** Writes a record to the own log, unless that of a live peer has it. Returns false if there is no room now. */
  #takeOver(table: Table, stored: string, held: Winner, live: readonly string[], now: number): boolean {
    const reading = this.#read(stored, held, now)
    if (reading === undefined) return true
    const { record } = reading
    const lost = this.#lost.get(stored)
    if (lost !== undefined && lost.isNeeded !== true) {
      lost.isNeeded = false
      if (!this.#hidesOther(stored, held, now)) return true
      this.#hides(stored, now)
    }
    for (const peer of live) {
      const copy = this.#logs.get(peer, stored, now)?.value
      if (copy === undefined || stampOfRecord(copy) !== held.stamp || compareContent(copy, record) !== 0) continue
      this.#adopt(table, stored, held, peer === this.#logs.name ? self : peer, held.stamp, held.isDeleted)
      return true
    }
    try {
      const deadline = lost?.deadline ?? reading.deadline ?? Infinity
      const ttlMs = deadline === Infinity ? undefined : deadline - now
      this.#logs.set(stored, this.#inherited(stored, held, record, now), ttlMs, now)
    } catch (error) {
      if (error instanceof TelepathineError) return false
      throw error
    }
    this.#adopt(table, stored, held, self, held.stamp, held.isDeleted)
    return true
  }

  /** A record as it goes to the own log. */
  #inherited(stored: string, held: Winner, record: Uint8Array, now: number): Uint8Array {
    const origin = this.#nameOf(held.carrier)
    if (origin === this.#logs.name) return record
    const lost = this.#lost.get(stored)
    const proof = lost === undefined ? this.#logs.last(origin, stored, now)?.proof : lost.proof
    const proven = inherited(record, origin, proof)
    // the value matters more than the proof
    return proven.length <= this.#logs.config.maxValueBytes ? proven : inherited(record, origin)
  }

  /** Whether some log has an earlier record of this key, which would return if nothing hid it. */
  #hidesOther(stored: string, held: Winner, now: number): boolean {
    return [this.#logs.name, ...this.#logs.peers('all')].some((peer) => {
      const other = this.#logs.get(peer, stored, now)?.value
      return other !== undefined && (stampOfRecord(other) ?? Infinity) < held.stamp
    })
  }

  /** Forgets the logs of all other peers: this peer starts or stops. Only the own records stay. */
  reset(now: number): void {
    this.#lost.clear()
    this.#surplus.clear()
    this.#gone.clear()
    for (const table of this.#tables.values()) {
      for (const [, { stamp }] of table.held) this.#floor = Math.max(this.#floor, stamp)
      table.held.clear()
    }
    const { name } = this.#logs
    for (const stored of this.#logs.keys(name, now)) {
      const record = isInherited(stored) ? this.#logs.get(name, stored, now)?.value : undefined
      const stamp = record && stampOfRecord(record)
      const table = stamp === undefined ? undefined : this.#tableOf(stored)
      if (record && stamp && table) this.#adopt(table, stored, undefined, self, stamp, isDeletion(record))
    }
  }
}
