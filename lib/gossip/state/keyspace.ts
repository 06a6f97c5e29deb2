import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import type { Reader, Writer } from '../wire/bytes.js'
import { copyBytes, counterMax, Malformed } from '../wire/bytes.js'
import { capabilitiesKey } from '../capabilities.js'
import { entryOverheadBytes, keyBytesMax, libraryBytes } from '../config.js'
import {
  Entry,
  isForNewcomers,
  isLibrarys,
  isShared,
  Kind,
  kindMax,
  kindOfHead,
  reservedKey,
  reservedLength,
  timedFlag,
} from './entry.js'
import { EventLog } from './event-log.js'
import type { Expiry, Timer, TimerOwner } from './expiry.js'
import { formerKey } from './heard-events.js'
import { KeyTable } from './key-table.js'
import { withoutProof } from '../signing/log-signature.js'
import type { EntryProofs, LogSignature } from '../signing/log-signature.js'
import { exceededLimit, Omissions, omittedHeadBytes } from './omissions.js'
import type { EntryLimits, Omission, OmissionCause, Receiver } from './omissions.js'
import {
  endOfRecords,
  essentialBytesMax,
  isOpening,
  lifetimeMsMax,
  writeOmission,
  writeRecord,
} from '../wire/records.js'
import type { LogOpening } from '../wire/records.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'
import { copyOfValue, valueOf } from './value-heap.js'

/** Longest time that a transfer can delay the collection of tombstones, as a multiple of their grace. */
const tombstoneHoldGraces = 10
/** Least room of a copy for the records of shared tables. Those beyond it come by a repair of the tables. */
const sharedBytesMin = 128 << 20

/** Receives the changes of a key space, in version order. */
export interface KeySpaceListener {
  /** A key has a new value. */
  changed(space: KeySpace, entry: Entry): void
  /** A record of a shared table has arrived, or an own one has been signed. It must not call the protocol. */
  shared(space: KeySpace, record: Entry): void
  /** Such a record has come without its value, or there is no room for it. */
  sharedMissed(space: KeySpace): void
  /** The owner deleted a key that had a value. */
  removed(space: KeySpace, key: string): void
  /** The lifetime of a key ended. The entry still holds its value. */
  expired(space: KeySpace, entry: Entry): void
  /** An event arrived. Each event is reported once. */
  event(space: KeySpace, entry: Entry): void
  /** The owner dropped `count` consecutive events before they arrived here. */
  eventsMissed(space: KeySpace, count: number): void
  /** An entry exceeds a limit of this peer, and was left out. An older value of its key has been removed. */
  omitted(space: KeySpace, omission: Omission, cause: OmissionCause): void
  /** The owner's metadata or one of its membership messages arrived. */
  aboutPeer(space: KeySpace, entry: Entry): void
}

/** Bounds of one key space, and how long it keeps tombstones. */
export interface KeySpaceLimits {
  readonly maxKeyBytes: number
  readonly maxValueBytes: number
  readonly maxStateBytes: number
  readonly maxEventBytes: number
  readonly tombstoneGraceMs: number
  readonly hashSeed: number
}

/** Which entries a sender may leave out: none, those beyond the limits here, or also those that it lacks itself. */
export type Leaves = 'none' | 'oversized' | 'any'

/** How much of a log a peer knows. */
export interface LogPosition {
  /** All entries in force up to this version are known. */
  readonly maxVersion: number
  /** Tombstones up to this version may have been collected. */
  readonly gcVersion: number
}

/**
 * Whether a delta from `ours` can advance a copy at (`gc`, `max`). A copy in the middle of a resync cannot use a log
 * that ends below its `gc`: that log may still contain deleted keys.
 */
export function canAdvance(ours: LogPosition, { max, gc }: { readonly max: number; readonly gc: number }): boolean {
  return max < ours.maxVersion && (max >= gc || gc <= Math.max(ours.gcVersion, ours.maxVersion))
}

/** Whether a copy at (`gc`, `max`) may have missed a tombstone that `ours` has collected. */
export function needsResync(ours: LogPosition, max: number, gc: number): boolean {
  return max < ours.gcVersion && gc < ours.gcVersion
}

/**
 * The log of one peer: the latest entry of each key, and recent events and membership messages.
 *
 * The owner writes entries and numbers them 1, 2, 3 … Every other peer holds a copy, and updates it with deltas. A
 * delta (`from`, `to`] contains all entries in force in that version range. A copy applies it only if `from` is at most
 * its own `maxVersion`, so it never has a gap.
 *
 * A deleted key leaves a tombstone, which is collected after a grace period. A copy that is older than the last
 * collected tombstone may have missed a deletion. It then does a **resync**:
 *
 *     1. It sets `maxVersion` to 0, and receives the log again from the beginning.
 *     2. Its old entries stay readable. They are unconfirmed until the log names them again.
 *     3. When the log is complete, entries that are still unconfirmed were deleted, and are removed.
 *
 * The pair (`gcVersion`, `maxVersion`) therefore only rises, in lexicographic order, and no deleted key reappears.
 */
export class KeySpace implements LogPosition, TimerOwner {
  /** Name of the owner. Only the local peer's own name can change, when it starts under another address. */
  name: string
  maxVersion = 0
  gcVersion = 0
  /** Number of the owner's latest event. */
  eventSequence = 0
  /** Events up to this number were heard from an earlier copy; see `heard-events.ts`. */
  heardSequence = 0
  /** Number of the first event that was reported while the peer was stopping, and so reached no handler. */
  unheardSequence = Infinity
  /** Until when any event lasts that has arrived. */
  eventsUntil = -Infinity
  /** Highest version that any sender has reported. The copy is complete when it reaches this version. */
  highestReported = 0
  /** Length of the log when this peer first learned of it, as a newcomer. Earlier events are from before its time. */
  pastVersion = 0
  /** Size of all keyed entries, and of the tombstones and the records of shared tables among them. */
  stateBytes = 0
  tombstoneBytes = 0
  sharedBytes = 0
  /** Keys with a value, including the metadata and the announced capabilities. */
  valueCount = 0
  /** Proves that the owner wrote this log. Undefined in clusters without certificates. */
  signature: LogSignature | undefined = undefined
  readonly #limits: KeySpaceLimits
  readonly #expiry: Expiry
  readonly #listener: KeySpaceListener
  readonly #isSigned: boolean
  /** Bounded by `maxStateBytes`: each key counts at least `entryOverheadBytes`. */
  #keys: KeyTable | undefined
  /** Events and membership messages, bounded by `maxEventBytes`. Most logs have none. */
  #events: EventLog | undefined
  /** Stands for the events in the expiry queue: none expires before its deadline. */
  #eventAlarm: Timer | undefined
  /** Whether this copy has ever been complete. Only events after that moment count as missed. */
  #hasBeenComplete = false
  /** Set during a resync. `extraBytes` is room for the old entries, on top of the usual bound. */
  #resync: { readonly hadEntries: boolean; readonly extraBytes: number } | undefined
  /** Highest version that this copy had without a gap before its latest resync. */
  #versionBeforeResync = 0
  /** Undefined while no entry was left out. */
  #omissions: Omissions | undefined
  /** The records of shared tables up to this version have been dropped. */
  #sharedFrom = 0
  /** Later events have not been sent, so `maxEventBytes` drops none of them. */
  #sentVersion = Infinity
  /** Transfers in progress that delay the collection of tombstones. */
  #tombstoneHolds: Set<{ readonly until: number }> | undefined
  /** The owner's entries since its last signature. At most `signedBatchMax`. */
  #unsigned: Entry[] = []

  /** With `isSigned`, `signature` must be set before the log is sent or received. */
  constructor(name: string, limits: KeySpaceLimits, expiry: Expiry, listener: KeySpaceListener, isSigned = false) {
    this.#isSigned = isSigned
    this.name = name
    this.#limits = limits
    this.#expiry = expiry
    this.#listener = listener
  }

  // ---- reading

  get(key: string, now: number): Entry | undefined {
    const entry = this.#keys?.get(key)
    return entry !== undefined && entry.kind === Kind.set && entry.deadline > now ? entry : undefined
  }

  keys(now: number): string[] {
    const keys: string[] = []
    this.#keys?.forEach((entry) => {
      if (entry.kind === Kind.set && entry.deadline > now && !isOpening(entry.key)) keys.push(entry.key)
    })
    return keys
  }

  /** The owner's current suspect, dead and alive messages, oldest first. */
  membershipEntries(now: number): Entry[] {
    return this.#events?.ofKinds(Kind.suspect, kindMax).filter((entry) => entry.deadline > now) ?? []
  }

  /** What events and membership messages count towards `maxEventBytes`. */
  get eventBytes(): number {
    return this.#events?.bytes ?? 0
  }

  /** Number of events so far plus 1, as sent to other peers. 0 while this copy is incomplete. */
  get eventCountField(): number {
    const isComplete = this.#resync === undefined && this.maxVersion >= this.highestReported
    return this.#hasBeenComplete && isComplete ? this.eventSequence + 1 : 0
  }

  /** What the keys with a value count towards `maxStateBytes`. Tombstones and tables have their own limits. */
  get valueBytes(): number {
    return this.stateBytes - this.tombstoneBytes - this.sharedBytes
  }

  /** What a key counts towards `maxStateBytes`; 0 if it has no value. */
  sizeOf(key: string): number {
    return sizeOfValue(this.#keys?.get(key))
  }

  /** Whether entries were left out for lack of room, and there is plenty now. */
  get canRefill(): boolean {
    const hasRoom = this.valueBytes <= (this.#omissions?.fullAtBytes ?? -Infinity) - this.#limits.maxStateBytes / 2
    return hasRoom && this.#resync === undefined && this.maxVersion >= this.highestReported
  }

  /** Whether a resync could remove something. */
  get holdsEntries(): boolean {
    return (this.#keys !== undefined && this.#keys.size > 0) || this.isResyncing
  }

  /** Whether unconfirmed entries are still readable. */
  get isResyncing(): boolean {
    return this.#resync?.hadEntries === true
  }

  // ---- writing, as the owner

  /**
   * Appends an entry. The caller has checked the limits. `forNewcomers`: whether an event is also for peers that join
   * later.
   */
  write(kind: Kind, key: string, value: BorrowedBytes, deadline: number, now: number, forNewcomers = true): Entry {
    this.#hasBeenComplete = true
    if (this.tombstoneBytes > this.#limits.maxStateBytes) this.#collectOldest(now)
    if (kind === Kind.event && isForNewcomers(this.maxVersion, this.eventSequence) !== forNewcomers) this.#skipVersion()
    const before = kind <= Kind.tombstone ? this.#keys?.get(key) : undefined
    if (before !== undefined) this.#expireIfDue(before, now)
    const version = this.maxVersion + 1
    this.maxVersion = version
    const entry = new Entry(kind, key, version, deadline)
    if (kind === Kind.event) entry.sequence = ++this.eventSequence
    // Before the first start there is no signature, but the table of keys has the signed format already.
    const hasTail = this.signature !== undefined || (this.#isSigned && kind <= Kind.tombstone)
    const stored = hasTail ? withoutProof(value, kind, deadline - now) : value
    if (kind > Kind.tombstone) {
      this.#openEvents().append(entry, stored, 0, stored.length)
      this.#eventStored(entry)
    } else this.#replace(before, entry, stored, 0, stored.length)
    this.#signLater(entry)
    return entry
  }

  /** Leaves out a version, as if its entry had been replaced. */
  #skipVersion(): void {
    this.maxVersion++
    if (this.signature !== undefined) this.#signLater(new Entry(Kind.tombstone, '', this.maxVersion, 0))
  }

  #signLater(entry: Entry): void {
    if (this.signature === undefined || this.#unsigned.push(entry) < thresholds.signedBatchMax) return
    crossings.signedBatchMax++
    this.sign()
  }

  /** Signs the entries since the last signature. Does nothing in clusters without certificates. */
  sign(): void {
    if (this.#unsigned.length === 0) return
    const entries = this.#unsigned.splice(0)
    for (const entry of entries) {
      if (entry.kind > Kind.tombstone) continue
      const held = this.#keys?.get(entry.key)
      entry.gone = held?.version !== entry.version
      // A value may have expired since.
      entry.kind = held?.kind ?? entry.kind
    }
    this.signature?.sign(entries, this.eventSequence, (entry, value) => {
      if (entry.kind > Kind.tombstone) return this.#events?.replaceValue(entry.version, value)
      this.#replaceValue(entry, value)
      if (entry.kind === Kind.set && isShared(entry.key)) this.#listener.shared(this, entry)
    })
  }

  /**
   * Renumbers the entries in force from version 1, for a new incarnation of the owner. Tombstones are dropped. So are
   * events, unless `former` names the incarnations that have had them: then they keep their numbers.
   */
  restart(opening: LogOpening, former: Uint8Array | undefined, now: number): void {
    const keys: Entry[] = []
    const next = this.#keys?.after(0) ?? noEntries
    for (let entry = next(); entry !== undefined; entry = next()) {
      if (entry.kind === Kind.set && !isOpening(entry.key) && entry.key !== formerKey) keys.push(entry)
    }
    const events = former === undefined ? [] : (this.#events?.ofKinds(Kind.event, Kind.event) ?? [])
    const kept = [...keys, ...events].map((entry) => ({ entry, value: copyOfValue(entry) }))
    const eventSequence = former === undefined ? 0 : this.eventSequence
    this.clear()
    this.maxVersion = 0
    this.gcVersion = 0
    this.eventSequence = 0
    this.writeOpening(opening, now)
    if (former !== undefined && eventSequence > 0) this.write(Kind.set, formerKey, former, Infinity, now)
    for (const { entry, value } of kept) {
      if (entry.kind === Kind.event) this.eventSequence = entry.sequence - 1
      this.write(entry.kind, entry.key, value, entry.deadline, now, entry.isForNewcomers)
    }
    this.eventSequence = eventSequence
  }

  /** Writes the entries that every log begins with. */
  writeOpening({ metadata, capabilities }: LogOpening, now: number): void {
    this.write(Kind.set, '', metadata, Infinity, now)
    if (capabilities !== undefined) this.write(Kind.set, capabilitiesKey, capabilities.bytes, Infinity, now)
  }

  /** The own log has been sent up to this version; Infinity: there is no peer to send it to. */
  sent(version: number): void {
    this.#sentVersion = version
    this.#events?.dropOldest(this.#limits.maxEventBytes, version)
  }

  /** Drops the records of shared tables up to a version, without a tombstone. */
  dropShared(version: number): void {
    this.sign()
    const records: Entry[] = []
    const next = this.sharedBytes > 0 ? (this.#keys?.after(this.#sharedFrom) ?? noEntries) : noEntries
    for (let entry = next(); entry !== undefined && entry.version <= version; entry = next()) {
      if (entry.kind === Kind.set && isShared(entry.key)) records.push(entry)
    }
    this.#sharedFrom = Math.max(this.#sharedFrom, Math.min(version, this.maxVersion))
    for (const entry of records) this.#delete(entry)
  }

  /** Drops all entries without calling the listener. */
  clear(): void {
    this.#keys?.close()
    this.#keys = undefined
    this.#clearEvents()
    this.#resync = undefined
    this.highestReported = 0
    this.#versionBeforeResync = 0
    this.#omissions = undefined
    this.#unsigned = []
    this.stateBytes = 0
    this.tombstoneBytes = 0
    this.sharedBytes = 0
    this.#sharedFrom = 0
    this.valueCount = 0
  }

  // ---- sending deltas

  /** The version up to which a delta after `from` has all entries for a receiver; see {@link Omissions}. */
  completeUntil(from: number, receiver: Receiver | undefined): number {
    return Math.min(this.maxVersion, this.#omissions?.completeUntil(from, receiver) ?? Infinity)
  }

  /**
   * Writes the records after `from` while the writer stays below the length `end`. With `atLeastOne` the first record
   * is written regardless of its size. Signed logs need `proofs`. Entries beyond the limits of `receiver` are left out.
   *
   * @returns the version reached: {@link KeySpace.completeUntil} if all records fitted, `from` if none did
   */
  writeRecords(
    writer: Writer,
    from: number,
    end: number,
    atLeastOne: boolean,
    now: number,
    proofs?: EntryProofs,
    receiver?: Receiver,
  ): number {
    const nextKeyed = this.#keys?.after(from) ?? noEntries
    const nextEvent = this.#events?.after(from) ?? noEntries
    let keyed = nextKeyed()
    let event = nextEvent()
    let last = from
    let reached = this.completeUntil(from, receiver)
    for (;;) {
      const entry = keyed === undefined ? event : event === undefined || keyed.version < event.version ? keyed : event
      if (entry === undefined || entry.version > reached) break
      const omission = receiver && (this.#omissions?.get(entry.version) ?? omissionFor(entry, receiver.limits))
      const start = writer.length
      const isForced = atLeastOne && last === from
      const fits = omission !== undefined || start + entry.length + 1 <= end
      if (fits || isForced) {
        if (omission !== undefined) writeOmission(writer, entry, omission, last, now)
        else if (proofs === undefined) writeRecord(writer, entry, last, now)
        else proofs.write(writer, entry, last, now)
      }
      if (!isForced && (!fits || writer.length + 1 > end)) {
        writer.truncate(start)
        reached = last === from ? from : entry.version - 1
        break
      }
      last = entry.version
      if (entry === keyed) keyed = nextKeyed()
      else event = nextEvent()
    }
    writer.u8(endOfRecords)
    return reached
  }

  /**
   * Delays the collection of tombstones while this log is sent to another peer. Without the delay, each tombstone
   * collected during a long transfer would force the receiver to resync.
   *
   * @returns ends the delay; it also ends by itself after `tombstoneHoldGraces`
   */
  holdTombstones(now: number): () => void {
    const hold = { until: now + tombstoneHoldGraces * this.#limits.tombstoneGraceMs }
    const holds = (this.#tombstoneHolds ??= new Set())
    holds.add(hold)
    return () => holds.delete(hold)
  }

  #areTombstonesHeld(now: number): boolean {
    for (const { until } of this.#tombstoneHolds ?? []) if (until > now) return true
    return false
  }

  // ---- receiving deltas

  /** Begins a resync with a sender that has collected tombstones up to `gc`. */
  resync(gc: number): void {
    this.#resync = {
      hadEntries: this.holdsEntries,
      extraBytes: Math.min(this.valueBytes, 2 * this.#limits.maxStateBytes),
    }
    this.#versionBeforeResync = Math.max(
      this.#versionBeforeResync,
      Math.min(this.maxVersion, (this.#omissions?.firstUnlisted ?? Infinity) - 1),
    )
    this.#omissions = undefined
    this.#sharedFrom = 0
    this.#keys?.unconfirmAll()
    this.#clearEvents()
    this.gcVersion = gc
    this.maxVersion = 0
  }

  /**
   * Applies the records of a delta that starts at `from`, which must not exceed `maxVersion`. Skips known
   * records. Throws {@link Malformed}; the records before the malformed one stay applied. `leaves` says which
   * entries the sender may leave out.
   */
  readRecords(reader: Reader, from: number, now: number, proofs?: EntryProofs, leaves: Leaves = 'oversized'): void {
    let version = from
    try {
      for (;;) {
        const next = this.#readRecord(reader, version, now, proofs, leaves)
        if (next === version) return
        version = next
      }
    } finally {
      this.#events?.endMessage()
      this.#advance(version)
      if (this.tombstoneBytes > this.#limits.maxStateBytes) this.#collectOldest(now)
    }
  }

  /** Reads one record and returns its version, or `previous` at the end of the records. */
  #readRecord(reader: Reader, previous: number, now: number, proofs: EntryProofs | undefined, leaves: Leaves): number {
    const head = reader.u8()
    if (head === endOfRecords) return previous
    const wireKind = kindOfHead(head)
    const isOmitted = wireKind !== (head & ~timedFlag)
    const isLater = wireKind > kindMax
    if (isLater) reader.unknown++
    const kind = isLater ? Kind.set : (wireKind as Kind)
    const version = previous + reader.varint()
    if (version === previous || version > counterMax) throw new Malformed('versions do not rise')
    const maxKeyBytes = isLater ? keyBytesMax - reservedLength : keyBytesMax
    const wireKey =
      kind === Kind.event ? reader.text(maxKeyBytes) : kind < Kind.event ? reader.rareText(maxKeyBytes) : ''
    const key = isLater ? reservedKey(wireKind, wireKey) : wireKey
    const sequence = kind === Kind.event ? reader.varint() : 0
    let leftMs = (head & timedFlag) === 0 ? Infinity : Math.min(reader.varint(), lifetimeMsMax)
    const lifetimeMs = proofs === undefined || leftMs === Infinity || isOmitted ? 0 : reader.counter()
    const omittedBytes = isOmitted ? reader.counter() : 0
    const isEssential = kind !== Kind.event && isOpening(key)
    const lengthMax = isOmitted ? omittedHeadBytes : isEssential ? essentialBytesMax(this.#limits) : Infinity
    const length = kind === Kind.tombstone ? 0 : reader.length(lengthMax)
    const start = reader.skip(length)
    const { source } = reader
    const valueBytes = isOmitted ? omittedBytes : length
    const limit = isEssential || kind === Kind.tombstone ? undefined : exceededLimit(key, valueBytes, this.#limits)
    const isAllowed = leaves === 'any' ? !isEssential : leaves === 'oversized' && limit !== undefined
    if (isOmitted && !isAllowed) throw new Malformed('leaves out an entry without a reason')
    const cause = limit ?? (isOmitted ? 'source' : undefined)
    let proven: BorrowedBytes | undefined
    if (proofs !== undefined && !isOmitted) {
      const value = source.subarray(start, start + length)
      const fields = { kind: head, version, sequence, lifetimeMs, key: wireKey, value }
      proven = proofs.read(reader, fields, source, start, start + length)
      if (leftMs !== Infinity) leftMs = Math.min(leftMs, lifetimeMs)
    }
    if (version <= this.maxVersion || (kind <= Kind.tombstone && this.#isOutdated(key, version))) return version
    const deadline = kind === Kind.tombstone ? now + this.#limits.tombstoneGraceMs : now + leftMs
    const entry = new Entry(kind, key, version, deadline)
    entry.sequence = sequence
    const isRecord = kind === Kind.set && isShared(key)
    if (isRecord && (cause !== undefined || !this.#hasRoomForShared(length))) this.#listener.sharedMissed(this)
    else if (cause !== undefined) this.#omit(entry, omissionOf(entry, source, start, length, valueBytes), cause, now)
    else if (kind > Kind.tombstone) this.#applyEvent(entry, source, start, start + length, proven, now)
    else if (proven === undefined) this.#apply(entry, source, start, start + length, now)
    else this.#apply(entry, proven, 0, proven.length, now)
    return version
  }

  #hasRoomForShared(bytes: number): boolean {
    return this.sharedBytes + bytes <= Math.max(2 * this.#limits.maxStateBytes, sharedBytesMin)
  }

  /** Stores an entry without its value: a key as a tombstone that lasts as long as the value would. */
  #omit(entry: Entry, omission: Omission, cause: OmissionCause, now: number): void {
    if (omission.isEvent) {
      this.#countEvents(entry.sequence)
      if (entry.deadline <= now) return
      this.#openEvents().append(entry, noValue, 0, 0)
      this.#eventStored(entry)
    } else {
      entry.kind = Kind.tombstone
      entry.deadline += this.#limits.tombstoneGraceMs
      this.#apply(entry, noValue, 0, 0, now)
    }
    this.#omissions ??= new Omissions()
    this.#omissions.add(entry.version, omission)
    if (omission.deadline > now) this.#listener.omitted(this, omission, cause)
  }

  /** Leaves out a value for lack of room, and removes the one that it replaces. */
  #drop(entry: Entry, before: Entry | undefined, omission: Omission, now: number): void {
    if (before !== undefined) this.#expireIfDue(before, now)
    if (before !== undefined) this.#delete(before)
    this.#omissions ??= new Omissions()
    this.#omissions.dropped(entry.version, this.valueBytes)
    if (before?.kind === Kind.set) this.#listener.removed(this, entry.key)
    this.#listener.omitted(this, omission, 'maxStateBytes')
  }

  /**
   * Ends a delta: all entries in force up to `to` are known now. The sender knows the log up to `latest`, and reports
   * `eventSequence` if the delta reached that version.
   */
  finishDelta(to: number, latest: number, eventSequence: number | undefined): void {
    this.#advance(to)
    this.highestReported = Math.max(this.highestReported, latest)
    if (eventSequence === undefined || to < this.maxVersion) return
    // Senders omit replaced entries. Below the highest reported version, a missing key may have been replaced, not
    // deleted.
    if (this.#resync !== undefined && to >= this.highestReported) this.#removeUnconfirmed()
    this.#countEvents(eventSequence)
    this.#hasBeenComplete = true
  }

  #advance(to: number): void {
    if (to > this.maxVersion) this.maxVersion = to
  }

  /** Reports the events up to `sequence` that never arrived. */
  #countEvents(sequence: number): void {
    if (sequence <= this.eventSequence) return
    const missing = sequence - Math.max(this.eventSequence, this.heardSequence)
    this.eventSequence = sequence
    if (this.#hasBeenComplete && missing > 0) this.#listener.eventsMissed(this, missing)
  }

  /**
   * Whether the sender lags behind what this copy knew before its resync. That is so if the copy has a newer entry for
   * the key, or had passed this version and no longer had the entry.
   */
  #isOutdated(key: string, version: number): boolean {
    if (version > this.#versionBeforeResync && this.#resync === undefined) return false
    const held = this.#keys?.get(key)?.version ?? 0
    return held > version || (version <= this.#versionBeforeResync && held !== version)
  }

  #apply(entry: Entry, source: BorrowedBytes, start: number, end: number, now: number): void {
    entry.length = end - start
    const before = this.#keys?.get(entry.key)
    const growth = entry.deadline > now ? sizeOfValue(entry) - sizeOfValue(before) : 0
    if (growth > 0 && this.valueBytes + growth > this.#roomFor(entry.key)) {
      return this.#drop(entry, before, omissionOf(entry, source, start, end - start, end - start), now)
    }
    const isRepeated = before !== undefined && before.version === entry.version
    if (before !== undefined) this.#expireIfDue(before, now)
    const hadValue = before?.kind === Kind.set
    if (isRepeated && hadValue) {
      // A resync confirms this entry. Only its remaining lifetime can differ; a tombstone says that it has ended.
      if (this.signature !== undefined) entry.deadline = before.deadline
      else if (entry.kind === Kind.tombstone) this.#listener.expired(this, before)
      else entry.deadline = Math.min(entry.deadline, before.deadline)
    }
    if (entry.kind === Kind.set && ((isRepeated && !hadValue) || entry.deadline <= now)) {
      entry.kind = Kind.tombstone
      entry.deadline = now + this.#limits.tombstoneGraceMs
    }
    const hasValue = entry.kind === Kind.set || this.signature !== undefined
    this.#replace(before, entry, source, start, hasValue ? end : start)
    if (isRepeated && hadValue) return
    if (entry.key === '') this.#listener.aboutPeer(this, entry)
    else if (isShared(entry.key) && entry.kind === Kind.set) this.#listener.shared(this, entry)
    else if (isShared(entry.key)) this.#listener.sharedMissed(this)
    else if (entry.kind === Kind.set) this.#listener.changed(this, entry)
    else if (hadValue) this.#listener.removed(this, entry.key)
  }

  /** The owner keeps to `maxStateBytes`. A copy can hold more for a while: values whose deletion is on its way. */
  #roomFor(key: string): number {
    return 2 * this.#limits.maxStateBytes + (this.#resync?.extraBytes ?? 0) + (isLibrarys(key) ? libraryBytes : 0)
  }

  /** The value is a range of the message. In a signed log it is `proven` instead, which ends with its proof. */
  #applyEvent(
    entry: Entry,
    message: Uint8Array,
    start: number,
    end: number,
    proven: BorrowedBytes | undefined,
    now: number,
  ): void {
    const isEvent = entry.kind === Kind.event
    const isNew = !isEvent || (entry.sequence > this.eventSequence && entry.sequence > this.heardSequence)
    if (isEvent && entry.sequence > this.eventSequence) {
      this.#countEvents(entry.sequence - 1)
      this.eventSequence = entry.sequence
      if (entry.deadline > this.eventsUntil) this.eventsUntil = entry.deadline
    }
    if (entry.deadline <= now) {
      if (isEvent && isNew && this.#hasBeenComplete) this.#listener.eventsMissed(this, 1)
      return
    }
    if (proven === undefined) this.#openEvents().appendReceived(entry, message, start, end)
    else this.#openEvents().append(entry, proven, 0, proven.length)
    this.#eventStored(entry)
    if (!isNew) return
    if (isEvent) this.#listener.event(this, entry)
    else this.#listener.aboutPeer(this, entry)
  }

  // ---- expiry

  /** Handles an entry whose deadline has passed: values become tombstones, all others are dropped. */
  expire(timer: Timer, now: number): void {
    if (timer === this.#eventAlarm) {
      this.#omissions?.expire(now)
      return this.#expireEventsAt(this.#events?.expire(now) ?? Infinity)
    }
    const keys = this.#keys as KeyTable
    const entry = keys.of(timer)
    if (entry.kind === Kind.set) {
      this.#expireIfDue(entry, now)
      keys.postpone(timer, now + this.#limits.tombstoneGraceMs)
    } else if (this.#areTombstonesHeld(now)) {
      keys.postpone(timer, now + this.#limits.tombstoneGraceMs / 4)
    } else this.#collect(entry, now)
  }

  #collect(tombstone: Entry, now: number): void {
    if (tombstone.version <= this.maxVersion) this.gcVersion = Math.max(this.gcVersion, tombstone.version)
    this.#omissions?.collected(tombstone.version, now)
    this.#delete(tombstone)
  }

  /** Collects a quarter of the budget for tombstones before their time. Copies that lack them must resync. */
  #collectOldest(now: number): void {
    const oldest: Entry[] = []
    let excess = this.tombstoneBytes - 0.75 * this.#limits.maxStateBytes
    const keys = this.#keys as KeyTable
    // The entries from before a resync are the oldest.
    const unconfirmed = keys.unconfirmed().reverse()
    const next = keys.after(0)
    while (excess > 0) {
      const entry = unconfirmed.pop() ?? next()
      if (entry === undefined) break
      if (entry.kind !== Kind.tombstone) continue
      oldest.push(entry)
      excess -= sizeOfEntry(entry)
    }
    for (const entry of oldest) this.#collect(entry, now)
  }

  /** Turns a value into a tombstone if its lifetime has ended. {@link Expiry} can be up to 16 ms late. */
  #expireIfDue(entry: Entry, now: number): void {
    if (entry.kind !== Kind.set || entry.deadline > now) return
    this.#listener.expired(this, entry)
    this.#count(entry, -1)
    this.#keys?.entomb(entry)
    this.#count(entry, 1)
    // The owner signed the value, not its end. So a signed value is kept, and relayed with no time left.
    if (this.signature === undefined) this.#replaceValue(entry, noValue)
  }

  // ---- storage

  /** Stores an entry in place of the previous one with its key. */
  #replace(before: Entry | undefined, entry: Entry, source: BorrowedBytes, start: number, end: number): void {
    if (before !== undefined) this.#count(before, -1)
    this.#keys ??= new KeyTable(this.#expiry, this, this.#limits.hashSeed, this.#isSigned)
    this.#keys.put(entry, source, start, end)
    this.#count(entry, 1)
  }

  #replaceValue(entry: Entry, value: BorrowedBytes): void {
    this.#count(entry, -1)
    this.#keys?.replaceValue(entry, value)
    this.#count(entry, 1)
  }

  #delete(entry: Entry): void {
    this.#count(entry, -1)
    this.#keys?.delete(entry)
  }

  #count(entry: Entry, sign: 1 | -1): void {
    this.stateBytes += sign * sizeOfEntry(entry)
    if (entry.kind === Kind.set) this.valueCount += sign
    if (entry.kind !== Kind.set) this.tombstoneBytes += sign * sizeOfEntry(entry)
    else if (isShared(entry.key)) this.sharedBytes += sign * sizeOfEntry(entry)
    if (sign < 0) this.#omissions?.replaced(entry.version)
  }

  #openEvents(): EventLog {
    return (this.#events ??= new EventLog(this.signature !== undefined))
  }

  /** Drops the oldest events beyond `maxEventBytes`, and schedules the expiry of the new one. */
  #eventStored(entry: Entry): void {
    this.#events?.dropOldest(this.#limits.maxEventBytes, this.#sentVersion)
    if (entry.deadline < (this.#eventAlarm?.deadline ?? Infinity)) this.#expireEventsAt(entry.deadline)
  }

  /** Sets when the next event expires; Infinity: never. */
  #expireEventsAt(deadline: number): void {
    if (this.#eventAlarm !== undefined) this.#expiry.cancel(this.#eventAlarm)
    this.#eventAlarm = deadline === Infinity ? undefined : this.#expiry.add(this, deadline)
  }

  #clearEvents(): void {
    this.#events = undefined
    this.#expireEventsAt(Infinity)
  }

  /** Ends a resync. The complete log did not name these entries, so their keys were deleted. */
  #removeUnconfirmed(): void {
    this.#resync = undefined
    for (const entry of this.#keys?.unconfirmed() ?? []) {
      this.#delete(entry)
      const { kind, key } = entry
      if (kind === Kind.set && !isOpening(key)) this.#listener.removed(this, key)
    }
  }
}

/** What stands for an entry that exceeds the limits of a receiver; undefined if it does not. */
function omissionFor(entry: Entry, receiver: EntryLimits): Omission | undefined {
  // With its proof, the stored value is longer than the one that counts.
  if (exceededLimit(entry.key, entry.length, receiver) === undefined) return undefined
  if (entry.kind !== Kind.event && (entry.kind !== Kind.set || isOpening(entry.key))) return undefined
  const value = valueOf(entry)
  return exceededLimit(entry.key, value.length, receiver) && omissionOf(entry, value, 0, value.length, value.length)
}

function omissionOf(entry: Entry, source: BorrowedBytes, start: number, length: number, valueBytes: number): Omission {
  const head = new Uint8Array(Math.min(length, omittedHeadBytes))
  copyBytes(source, start, start + head.length, head, 0)
  return { key: entry.key, valueBytes, head, deadline: entry.deadline, isEvent: entry.kind === Kind.event }
}

/** The same as {@link sizeOfEntry} for a value, and 0 otherwise. */
function sizeOfValue(entry: Entry | undefined): number {
  return entry?.kind === Kind.set && !isShared(entry.key) ? sizeOfEntry(entry) : 0
}

/** What an entry counts towards the bounds. Each character of a key counts as one byte. */
function sizeOfEntry(entry: Entry): number {
  return entryOverheadBytes + entry.key.length + entry.length
}

/** What a key and its value would count towards the bounds. */
export function sizeOfKeyValue(key: string, value: BorrowedBytes): number {
  return entryOverheadBytes + key.length + value.length
}

const noEntries = (): undefined => undefined
const noValue = new Uint8Array(0)
