import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { runToCompletion, keyBytesPerStep, type Steps } from '../../common/pure/slices.js'
import { capabilitiesKey } from '../capabilities.js'
import { reservedKeyHeadroomBytes } from '../config.js'
import { encodeUnsigned, type EntryProofs, type LogSignature } from '../signing/log-signature.js'
import { noBytes, textLength, type Reader, type Writer } from '../wire/bytes.js'
import {
  getOmissionCause,
  endOfRecords,
  isInitialEntryKey,
  getOmissionForReceiver,
  readProof,
  readRecord,
  writeOmission,
  writeRecord,
} from '../wire/records.js'
import type { AllowedOmissions, LogOpening, ReceivedRecord } from '../wire/records.js'
import { Entry, isInternalKey, isTableKey, Kind, maxKind, noEntries } from './entry.js'
import { EventLog } from './event-log.js'
import type { Expiry, Timer, TimerOwner } from './expiry.js'
import { KeyedEntries, sizeOfValue, type KeyedEntriesLimits, type KeyedEntriesOwner } from './keyed-entries.js'
import { createOmission, Omissions } from './omissions.js'
import type { EntryLimits, Omission, OmissionCause, OmissionAwareReceiver } from './omissions.js'
import { Passes } from './passes.js'
import { Resync, type LogPosition } from './resync.js'
import { Snapshots, type Snapshot } from './snapshot.js'

/**
 * A replica accepts at least this many bytes of table records (writes to shared maps and counters). Records that don't
 * fit are fetched later, by a table repair.
 */
const minTableRecordCapacity = 128 << 20
const manyRecordsThresholdBytes = 16 << 10

/** Each new entry can cause two steps of background work later: expiring it, and garbage-collecting its tombstone. */
const cleanupStepsPerEntry = 2

/** Receives the changes to a log, in version order. */
export interface KeyLogListener {
  /** A key has a new value. `value` is a view into the message's buffer. */
  changed(log: KeyLog, entry: Entry, value: Uint8Array): void
  /** A table record has arrived, or a local one has been signed. The listener must not call back into the protocol. */
  tableRecord(log: KeyLog, record: Entry): void
  /** A table record has arrived without its value, or there is no room for it. */
  tableRecordMissed(log: KeyLog): void
  /** The owner deleted a key that had a value. */
  removed(log: KeyLog, key: string): void
  /** A key has expired. The entry still contains its value. */
  expired(log: KeyLog, entry: Entry): void
  /** An event arrived. Each event is reported once. */
  event(log: KeyLog, entry: Entry): void
  /** `count` consecutive events expired or were dropped before they arrived here. */
  eventsMissed(log: KeyLog, count: number): void
  /**
   * An entry wasn't stored because it exceeds one of this peer's size limits. Its key's previous value has been
   * removed.
   */
  omitted(log: KeyLog, omission: Omission, cause: OmissionCause): void
  /** The owner's metadata or one of its membership messages arrived. */
  peerEntry(log: KeyLog, entry: Entry): void
}

/** The size limits of one log, and how long it keeps tombstones. */
export interface KeyLogLimits extends EntryLimits, KeyedEntriesLimits {
  readonly maxEventBytes: number
}

/**
 * The log of one peer: the latest entry of each key, and recent events and membership messages.
 *
 * The owner writes entries and numbers them 1, 2, 3 … Every other peer keeps a replica and updates it with deltas. A
 * delta (`from`, `to`] contains every current entry in that version range. A replica applies it only if `from` is at
 * most its own `maxVersion`, so it never has a gap.
 *
 * This class encodes and applies deltas. `local-key-log.ts` adds local writes, `keyed-entries.ts` expires values and
 * collects tombstones, and `resync.ts` explains how a replica recovers if it may have missed a deletion.
 */
export class KeyLog implements LogPosition, KeyedEntriesOwner, TimerOwner {
  /** Name of the owner. Only the local peer's own name can change, when it starts under another address. */
  name: string
  maxVersion = 0
  gcVersion = 0
  /** The sequence number of the owner's latest event. */
  eventSequence = 0
  /**
   * The sequence number of the last event that was delivered from an earlier replica of this log, which this peer has
   * since removed. See `delivered-events.ts`.
   */
  deliveredSequence = 0
  /** The sequence number of the first event that reached no handler because this peer was shutting down. */
  firstUndeliveredSequence = Infinity
  /** The latest expiry time of any event received. */
  latestEventDeadline = -Infinity
  /**
   * The highest version that any sender has reported. A sender skips an entry only if it has been replaced by one up to
   * this version, so the replica has every key when it reaches it.
   */
  highestReportedVersion = 0
  /** The latest version at which this replica was known to have all of its owner's keys. */
  completeVersion = 0
  /** When the latest entry arrived, and which peer sent it. */
  entryArrivedAt = -Infinity
  latestSender = ''
  /** The version of the latest entry that set or deleted a key. Table records don't count. */
  lastKeyVersion = 0
  /** Counts this replica's passes over the log, while it is behind a sender. */
  passes: Passes | undefined = undefined
  /** When this peer or another reader was last seen to be behind on this log; see `tables/retention.ts`. */
  laggedAt = -Infinity
  /**
   * When this log was first and last offered to another peer for pulling. Reset after a period without offers; see
   * `tables/retention.ts`.
   */
  offered: { readonly first: number; last: number } | undefined = undefined
  /**
   * The version of the latest key or event that the application wrote. Entries up to this version must not be held up
   * by table records.
   */
  lastAppVersion = 0
  /**
   * The log's latest version when this peer discovered it while joining. Events up to that version were published
   * before this peer joined.
   */
  discoveryVersion = 0
  /** Proves that the owner wrote this log. Undefined in clusters without certificates. */
  signature: LogSignature | undefined = undefined
  /** The log's keyed entries, which are its values and tombstones. */
  readonly keyed: KeyedEntries
  protected readonly limits: KeyLogLimits
  protected readonly listener: KeyLogListener
  readonly #expiry: Expiry
  /** Events and membership messages, bounded by `maxEventBytes`. Most logs have none. */
  protected events: EventLog | undefined
  /** The timer for the next event expiry. One timer covers all events of this log, and no event expires before it. */
  #eventTimer: Timer | undefined
  /** Whether this replica has ever caught up with the whole log. */
  #hasBeenComplete = false
  /** Only events after this sequence number are reported as missed, because earlier ones may predate this peer. */
  #expectEventsAfterSequence = Infinity
  /**
   * The state of the latest resync, in which the log is received again from the start. Undefined before the first one.
   */
  #resync: Resync | undefined
  /** The background task that cleans up after a resync, by removing the old entries that weren't received again. */
  #resyncCleanupTask: Steps | undefined
  /** Tracks the entries that weren't stored because of a size limit. Undefined until there is one. */
  #omissions: Omissions | undefined
  #snapshots: Snapshots | undefined
  /** Table records up to this version have been dropped. */
  #recordsDroppedUntil = 0
  /** Table records up to this version are being dropped. */
  #recordsDropTarget = 0
  /** Events after this version haven't been sent yet, so they are never dropped to satisfy `maxEventBytes`. */
  protected sentVersion = Infinity

  /** If `isSigned` is true, the caller must set `signature` before the log is sent or received. */
  constructor(name: string, limits: KeyLogLimits, expiry: Expiry, listener: KeyLogListener, isSigned = false) {
    this.name = name
    this.limits = limits
    this.#expiry = expiry
    this.listener = listener
    this.keyed = new KeyedEntries(this, limits, expiry, isSigned)
  }

  // ---- reading

  get(key: string, now: number): Entry | undefined {
    const entry = this.keyed.get(key)
    return entry !== undefined && entry.kind === Kind.set && entry.deadline > now ? entry : undefined
  }

  /** Returns the keys that have a value and start with `prefix`, which must be ASCII. */
  keys(now: number, prefix = ''): string[] {
    return this.keyed.keys(now, prefix)
  }

  /**
   * Iterates over the keyed entries, yielding the key if it has a value, and otherwise undefined. The log can be
   * modified or cleared during iteration.
   */
  walkKeys(now: number): Iterable<string | undefined> {
    return this.keyed.walkKeys(now)
  }

  /** The owner's current suspect, dead and alive messages, oldest first. */
  membershipEntries(now: number): Entry[] {
    return this.events?.getEntriesByKind(Kind.suspect, maxKind).filter((entry) => entry.deadline > now) ?? []
  }

  /** The size of events and membership messages, as counted toward `maxEventBytes`. */
  get eventBytes(): number {
    return this.events?.bytes ?? 0
  }

  /** Whether this replica is still in its initial sync, and has never caught up with the whole log. */
  get isFirstCopy(): boolean {
    return !this.#hasBeenComplete
  }

  /** Whether this replica should be sent a snapshot. One that has never had all keys needs it after a single pass. */
  get needsSnapshot(): boolean {
    return (
      this.passes !== undefined && (this.completeVersion === 0 ? this.passes.finished > 0 : this.passes.needsSnapshot)
    )
  }

  /** Whether the log is known to have every key that its owner had at `maxVersion`. */
  get isConsistent(): boolean {
    return this.#isComplete && this.completeVersion >= this.maxVersion
  }

  /** The total size of values, events and table records. */
  get contentBytes(): number {
    return this.valueBytes + this.eventBytes + this.tableRecordBytes
  }

  /** The event count as sent to other peers: the number of events plus 1, or 0 while this replica is incomplete. */
  get eventCountField(): number {
    return this.#hasBeenComplete && this.#isComplete ? this.eventSequence + 1 : 0
  }

  /** The number of keys that have a value, including the metadata and the announced capabilities. */
  get valueCount(): number {
    return this.keyed.valueCount
  }

  /** The size of keys with a value, as counted toward `maxStateBytes`. Tombstones and tables have separate limits. */
  get valueBytes(): number {
    return this.keyed.stateBytes - this.keyed.tombstoneBytes - this.keyed.tableRecordBytes
  }

  /** The total size of table records. */
  get tableRecordBytes(): number {
    return this.keyed.tableRecordBytes
  }

  /**
   * Whether the log contains so many table records that a peer that is pulling it shouldn't also fetch them through
   * table repair.
   */
  get hasManyRecords(): boolean {
    return this.tableRecordBytes >= manyRecordsThresholdBytes
  }

  /** The number of bytes that a key counts toward `maxStateBytes`, or 0 if it has no value. */
  sizeOf(key: string): number {
    return sizeOfValue(this.keyed.get(key))
  }

  /**
   * Whether a resync with the owner could restore entries that this replica is missing. That is possible if a relaying
   * peer omitted entries because of its size limits. It is also possible if this replica ran out of space, and at least
   * half of `maxStateBytes` has since been freed.
   */
  get canRecoverOmissions(): boolean {
    const hasRoom = this.valueBytes <= (this.#omissions?.bytesWhenLastFull ?? -Infinity) - this.limits.maxStateBytes / 2
    return (hasRoom || (this.#omissions?.keysOmittedByRelay.size ?? 0) > 0) && this.#isComplete
  }

  get #isComplete(): boolean {
    return this.#resync?.isRunning !== true && this.maxVersion >= this.highestReportedVersion
  }

  /** Whether the log has entries that a resync could remove. */
  get hasEntries(): boolean {
    return this.keyed.size > 0 || this.isResyncing
  }

  /**
   * Whether a resync is in progress, and entries from before it are still readable although they haven't been received
   * again.
   */
  get isResyncing(): boolean {
    return this.#resync?.hasOldEntries === true
  }

  // ---- appending and dropping

  /** Writes the entries that every log starts with: the metadata and the capabilities. */
  writeInitialEntries({ metadata, capabilities }: LogOpening, now: number): void {
    this.append(Kind.set, '', metadata, Infinity, now)
    if (capabilities !== undefined) this.append(Kind.set, capabilitiesKey, capabilities.bytes, Infinity, now)
  }

  /**
   * Stores an entry at the next version. On a replica, this is used only to copy the metadata and capabilities from the
   * `Member` when the replica is created.
   */
  append(kind: Kind, key: string, value: BorrowedBytes, deadline: number, now: number): Entry {
    const before = kind <= Kind.tombstone ? this.keyed.get(key) : undefined
    if (before !== undefined) this.keyed.expireIfDue(before, now)
    if (kind <= Kind.tombstone) this.#expiry.addStepBudget(estimateCleanupSteps(key))
    return this.store(before, kind, key, value, deadline, now)
  }

  /** Stores a local entry that replaces the key's previous entry, `before`. Doesn't notify the listener. */
  protected store(
    before: Entry | undefined,
    kind: Kind,
    key: string,
    value: BorrowedBytes,
    deadline: number,
    now: number,
  ): Entry {
    this.#hasBeenComplete = true
    this.#expectEventsAfterSequence = 0
    // Remember where the table records start, so that dropping them doesn't scan all earlier keys.
    if (this.tableRecordBytes === 0) this.#recordsDroppedUntil = this.maxVersion
    const version = this.maxVersion + 1
    this.maxVersion = this.completeVersion = version
    const entry = new Entry(kind, key, version, deadline)
    if (kind === Kind.event) entry.sequence = ++this.eventSequence
    // In a cluster with certificates, `signature` is unset until the peer first starts. Keys that are written before
    // then must still be stored in the signed format.
    const usesSignedFormat = this.signature !== undefined || (this.keyed.isSigned && kind <= Kind.tombstone)
    const stored = usesSignedFormat ? encodeUnsigned(value, kind, deadline - now) : value
    if (kind > Kind.tombstone) this.#appendEvent(entry, stored)
    else this.#replace(before, entry, stored, stored.length)
    return entry
  }

  #replace(before: Entry | undefined, entry: Entry, value: BorrowedBytes, length: number): void {
    // An omitted entry is stored as a tombstone, and a snapshot would send it as one.
    if (this.#snapshots !== undefined && before !== undefined && this.#omissions?.get(before.version) === undefined)
      this.#snapshots.keep(before)
    this.keyed.replace(before, entry, value, 0, length)
    if (!isTableKey(entry.key)) this.lastKeyVersion = entry.version
  }

  /**
   * Returns a background task that removes the table records up to a version from the log, without leaving tombstones.
   */
  dropTableRecords(version: number): Steps {
    this.sign()
    this.#recordsDropTarget = Math.max(this.#recordsDropTarget, Math.min(version, this.maxVersion))
    return this.#dropTableRecords()
  }

  *#dropTableRecords(): Steps {
    while (this.#recordsDroppedUntil < this.#recordsDropTarget && this.tableRecordBytes > 0) {
      const entry = this.keyed.after(this.#recordsDroppedUntil)()
      if (entry === undefined || entry.version > this.#recordsDropTarget) break
      this.#recordsDroppedUntil = entry.version
      if (entry.kind === Kind.set && isTableKey(entry.key)) this.keyed.delete(entry)
      yield
    }
    this.#recordsDroppedUntil = Math.max(this.#recordsDroppedUntil, this.#recordsDropTarget)
  }

  /** Cancels {@link KeyLog.dropTableRecords}, keeping the records that it hasn't removed yet. */
  cancelRecordDrop(): void {
    this.#recordsDropTarget = this.#recordsDroppedUntil
  }

  /** Drops all entries without calling the listener. */
  clear(): void {
    this.#resyncCleanupTask?.return()
    this.keyed.clear()
    this.#resync = undefined
    this.highestReportedVersion = 0
    this.markAllUnconfirmed()
  }

  /**
   * Prepares for version numbers to restart. Events are dropped. Values are marked as unconfirmed, which means that
   * they stay readable but are no longer sent.
   */
  protected markAllUnconfirmed(): void {
    this.#snapshots?.clear()
    this.#omissions = this.passes = undefined
    this.#recordsDroppedUntil = this.#recordsDropTarget = this.lastAppVersion = 0
    this.keyed.markAllUnconfirmed()
    this.#clearEvents()
  }

  // ---- sending deltas

  /** Signs the entries written since the last signature. Does nothing on a replica, which has no unsigned entries. */
  sign(): void {}

  get snapshots(): Snapshots {
    return (this.#snapshots ??= new Snapshots(this, this.#expiry, this.limits.tombstoneGraceMs))
  }

  /**
   * The version up to which this replica has no unknown gaps: it either has each entry, or has recorded that the entry
   * exceeded a size limit.
   */
  get gaplessVersion(): number {
    return Math.min(this.maxVersion, (this.#omissions?.firstUntrackedVersion ?? Infinity) - 1)
  }

  /**
   * Returns the highest version that a delta after `from` can cover for this receiver, given the entries that weren't
   * stored here; see {@link Omissions}.
   */
  getLastSendableVersion(from: number, receiver: OmissionAwareReceiver | undefined): number {
    return Math.min(this.maxVersion, this.#omissions?.getLastSendableVersion(from, receiver) ?? Infinity)
  }

  /**
   * Returns the version that a delta after `from` reports as the end of the log. A replica that is behind lacks the
   * keys that were rewritten up to `highestReportedVersion`, and so does anyone who copies it. If it reported only its
   * own version, the receiver could reach the end of another, older replica, and conclude that it has every key.
   */
  getVersionToReport(from: number, receiver: OmissionAwareReceiver | undefined): number {
    const version = this.getLastSendableVersion(from, receiver)
    return version === this.maxVersion ? Math.max(version, this.highestReportedVersion) : version
  }

  /** Returns the last version before the log's first event, or `version` if that is lower. */
  versionBeforeEvents(version: number): number {
    const next = this.events?.after(0) ?? noEntries
    for (let entry = next(); entry !== undefined && entry.version <= version; entry = next())
      if (entry.kind === Kind.event) return entry.version - 1
    return version
  }

  /**
   * Writes the records after `from`, stopping before the writer reaches offset `end`. With `atLeastOne`, the first is
   * written regardless of its size. Signed logs require `proofs`. Entries that exceed the receiver's size limits are
   * replaced with placeholders. `until` is the last version to write, or a snapshot to write instead of the log.
   *
   * @returns the version reached: {@link KeyLog.getLastSendableVersion} or `until` if all fit, `from` if none did
   */
  writeRecords(
    writer: Writer,
    from: number,
    end: number,
    atLeastOne: boolean,
    now: number,
    proofs?: EntryProofs,
    receiver?: OmissionAwareReceiver,
    until: number | Snapshot = Infinity,
  ): number {
    const omissions = this.#omissions
    const nextCurrent = this.keyed.after(from, proofs === undefined ? 'bytes' : 'text')
    const nextKeyed = typeof until === 'number' ? nextCurrent : until.merge(nextCurrent)
    const nextEvent = this.events?.after(from) ?? noEntries
    let keyed = nextKeyed()
    let event = nextEvent()
    let last = from
    let reached = this.getLastSendableVersion(from, receiver)
    const untilVersion = typeof until === 'number' ? until : until.version
    if (untilVersion < reached) reached = untilVersion
    for (;;) {
      const entry = keyed === undefined ? event : event === undefined || keyed.version < event.version ? keyed : event
      if (entry === undefined || entry.version > reached) break
      const omission = receiver && (omissions?.get(entry.version) ?? getOmissionForReceiver(entry, receiver.limits))
      const start = writer.length
      const isForced = atLeastOne && last === from
      const fits = omission !== undefined || start + entry.length < end
      if (fits || isForced) {
        if (omission !== undefined) writeOmission(writer, entry, omission, last, now)
        else if (proofs === undefined) writeRecord(writer, entry, last, now)
        else proofs.write(writer, entry, last, now)
      }
      if (!isForced && (!fits || writer.length >= end)) {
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

  // ---- receiving deltas

  /**
   * Starts a resync, in which the log is received again from the start. `gc` is the version up to which the sender has
   * garbage-collected tombstones.
   */
  resync(gc: number): void {
    if (this.#resyncCleanupTask !== undefined) runToCompletion(this.#resyncCleanupTask)
    const version = Math.min(this.gaplessVersion, this.#removeInheritedOmissions() - 1)
    const old = { hasEntries: this.hasEntries, bytes: Math.min(this.valueBytes, 2 * this.limits.maxStateBytes) }
    this.#resync ??= new Resync()
    this.#resync.start(version, old)
    this.markAllUnconfirmed()
    this.gcVersion = gc
    this.maxVersion = 0
  }

  /**
   * Removes the placeholder tombstones of entries that a relaying peer omitted, because a resync would mistake them for
   * expired keys. Returns the lowest version among those entries, or Infinity.
   */
  #removeInheritedOmissions(): number {
    let first = Infinity
    for (const [version, key] of this.#omissions?.keysOmittedByRelay ?? []) {
      const held = this.keyed.get(key)
      if (held?.version === version) this.keyed.delete(held)
      first = Math.min(first, version)
    }
    return first
  }

  /**
   * Applies the records of a delta that starts at `from`, which must not exceed `maxVersion`, and skips those that are
   * already known. `allowedOmissions` specifies which entries the sender can omit. Throws `Malformed`, in which case
   * the records before the malformed one stay applied.
   */
  readRecords(
    reader: Reader,
    from: number,
    now: number,
    proofs?: EntryProofs,
    allowedOmissions: AllowedOmissions = 'oversized',
  ): void {
    let version = from
    try {
      for (;;) {
        const record = readRecord(reader, version, this.limits, proofs)
        if (record === undefined) return
        const cause = getOmissionCause(record, this.limits, allowedOmissions)
        this.#receiveRecord(record, reader, proofs && readProof(reader, record, proofs), cause, now)
        version = record.version
      }
    } finally {
      this.events?.endMessage()
      if (version > this.maxVersion) this.entryArrivedAt = now
      this.#advanceVersion(version)
      this.keyed.collectExcessTombstones(now)
    }
  }

  /** Applies a record unless it is already known. In a signed log, `proven` is its value followed by the proof. */
  #receiveRecord(
    record: ReceivedRecord,
    reader: Reader,
    proven: BorrowedBytes | undefined,
    cause: OmissionCause | undefined,
    now: number,
  ): void {
    const { kind, key, version, sequence, remainingMs, start, length, valueBytes } = record
    const { source } = reader
    if (version <= this.maxVersion) return
    if (kind <= Kind.tombstone && this.#resync?.isOutdated(this.keyed, key, version) === true) return
    const deadline = kind === Kind.tombstone ? now + this.limits.tombstoneGraceMs : now + remainingMs
    const entry = new Entry(kind, key, version, deadline)
    entry.sequence = sequence
    const isRecord = kind === Kind.set && isTableKey(key)
    if (isRecord && (cause !== undefined || !this.#canStoreTableRecord(length))) this.listener.tableRecordMissed(this)
    else if (cause !== undefined)
      this.#storeWithoutValue(entry, createOmission(entry, source, start, length, valueBytes), cause, now)
    else if (kind > Kind.tombstone) this.#applyEvent(entry, source, start, start + length, proven, now)
    else this.#applyKeyedEntry(entry, length === 0 ? noBytes : reader.view(start, length), proven, now)
  }

  #canStoreTableRecord(bytes: number): boolean {
    return this.tableRecordBytes + bytes <= Math.max(2 * this.limits.maxStateBytes, minTableRecordCapacity)
  }

  /**
   * Stores an entry that exceeds a size limit, without its value. A key is stored as a tombstone, which is kept for the
   * value's TTL plus the grace period.
   */
  #storeWithoutValue(entry: Entry, omission: Omission, cause: OmissionCause, now: number): void {
    if (omission.isEvent) {
      this.#reportMissedEvents(entry.sequence)
      if (entry.deadline <= now) return
      this.#appendEvent(entry, noBytes)
    } else {
      entry.kind = Kind.tombstone
      entry.deadline += this.limits.tombstoneGraceMs
      this.#applyKeyedEntry(entry, noBytes, undefined, now)
    }
    this.#omissions ??= new Omissions()
    this.#omissions.add(entry.version, omission, cause)
    if (omission.deadline > now) this.listener.omitted(this, omission, cause)
  }

  /** Discards a received value because the replica is full, and removes the key's previous value. */
  #dropValueWhenFull(entry: Entry, before: Entry | undefined, omission: Omission, now: number): void {
    if (before !== undefined) this.keyed.expireIfDue(before, now)
    if (before !== undefined) this.keyed.delete(before)
    this.#omissions ??= new Omissions()
    this.#omissions.recordOutOfSpace(entry.version, this.valueBytes)
    if (before?.kind === Kind.set) this.listener.removed(this, entry.key)
    this.listener.omitted(this, omission, 'maxStateBytes')
  }

  /**
   * Finishes a delta: all current entries up to `to` are now known. The sender has the log up to `latest`, and reports
   * `eventSequence` if the delta reached that version. `isComplete` means that the sender's replica is also complete.
   */
  finishDelta(to: number, latest: number, eventSequence: number | undefined, isComplete = false): void {
    this.#advanceVersion(to)
    this.highestReportedVersion = Math.max(this.highestReportedVersion, latest)
    if (isComplete && to >= this.highestReportedVersion) this.completeVersion = to
    if (this.maxVersion >= this.highestReportedVersion) this.passes = undefined
    else (this.passes ??= new Passes()).update(this.maxVersion, this.highestReportedVersion)
    if (eventSequence !== undefined && to === this.maxVersion) this.#onEndReached(eventSequence)
    this.#snapshots?.freeze()
  }

  #onEndReached(eventSequence: number): void {
    // End a resync only once it has reached the highest reported version. Senders skip overwritten entries, so before
    // that, a key that hasn't arrived may have been overwritten rather than deleted.
    if (this.#resync?.isRunning === true && this.maxVersion >= this.highestReportedVersion) {
      this.#resync.end()
      this.#expiry.slices.add((this.#resyncCleanupTask = this.#removeUnconfirmed(this.#resync)))
    }
    this.#reportMissedEvents(eventSequence)
    this.#hasBeenComplete = true
    this.#expectEventsAfterSequence = 0
  }

  /**
   * Makes this replica report the events after sequence number `count` as missed if they never arrive. This applies
   * even during the initial sync, which can take minutes.
   */
  expectEventsAfter(count: number): void {
    this.#expectEventsAfterSequence = Math.min(this.#expectEventsAfterSequence, count)
  }

  /**
   * Records that a complete replica at version `latest` has no keys after `lastKeyVersion`. If this replica is behind
   * only in events and table records, it has every key.
   */
  onKeysEnd(lastKeyVersion: number, latest: number): void {
    if (this.maxVersion >= lastKeyVersion && latest >= this.highestReportedVersion) this.completeVersion = latest
  }

  #advanceVersion(to: number): void {
    if (to > this.maxVersion) this.maxVersion = to
  }

  /** Reports the events up to `sequence` that never arrived. */
  #reportMissedEvents(sequence: number): void {
    if (sequence <= this.eventSequence) return
    const missing = sequence - Math.max(this.eventSequence, this.deliveredSequence, this.#expectEventsAfterSequence)
    this.eventSequence = sequence
    if (missing > 0) this.listener.eventsMissed(this, missing)
  }

  /**
   * Applies a received value or tombstone. `value` is a view into the message. A signed log stores `proven` instead,
   * which is the value followed by its proof.
   */
  #applyKeyedEntry(entry: Entry, value: Uint8Array, proven: BorrowedBytes | undefined, now: number): void {
    const { key } = entry
    const stored = proven ?? value
    const { length } = stored
    entry.length = length
    const { keyed } = this
    const before = keyed.get(key)
    const growth = entry.deadline > now ? sizeOfValue(entry) - sizeOfValue(before) : 0
    if (growth > 0 && !this.#canGrowTo(key, this.valueBytes + growth)) {
      return this.#dropValueWhenFull(entry, before, createOmission(entry, stored, 0, length, length), now)
    }
    const isRepeated = before !== undefined && before.version === entry.version
    if (before !== undefined) keyed.expireIfDue(before, now)
    const hadValue = before?.kind === Kind.set
    if (isRepeated && hadValue) {
      // A resync has delivered this entry again. Only its remaining TTL can differ, and a tombstone means that it has
      // expired.
      if (this.signature !== undefined) entry.deadline = before.deadline
      else if (entry.kind === Kind.tombstone) this.listener.expired(this, before)
      else entry.deadline = Math.min(entry.deadline, before.deadline)
    }
    if (entry.kind === Kind.set && ((isRepeated && !hadValue) || entry.deadline <= now)) {
      entry.kind = Kind.tombstone
      entry.deadline = now + this.limits.tombstoneGraceMs
    }
    const hasValue = entry.kind === Kind.set || this.signature !== undefined
    this.#replace(before, entry, stored, hasValue ? length : 0)
    this.#expiry.addStepBudget(estimateCleanupSteps(key))
    if (isRepeated && hadValue) return
    if (key === '') this.listener.peerEntry(this, entry)
    else if (!isTableKey(key)) {
      if (entry.kind === Kind.set) this.listener.changed(this, entry, value)
      else if (hadValue) this.listener.removed(this, key)
    } else if (entry.kind === Kind.set) this.listener.tableRecord(this, entry)
    else this.listener.tableRecordMissed(this)
  }

  /**
   * Whether this replica can grow to `bytes`. It allows more than `maxStateBytes`, because a replica can temporarily be
   * larger than the owner's log while deletions are in flight.
   */
  #canGrowTo(key: string, bytes: number): boolean {
    const { maxStateBytes } = this.limits
    if (bytes <= maxStateBytes) return true
    const room = 2 * maxStateBytes + (this.#resync?.extraBytes ?? 0)
    return bytes <= room || (isInternalKey(key) && bytes <= room + reservedKeyHeadroomBytes)
  }

  /**
   * Applies a received event or membership message, whose value is a byte range of `message`. A signed log stores
   * `proven` instead, which is the value followed by its proof.
   */
  #applyEvent(
    entry: Entry,
    message: Uint8Array,
    start: number,
    end: number,
    proven: BorrowedBytes | undefined,
    now: number,
  ): void {
    const isEvent = entry.kind === Kind.event
    const isNew = !isEvent || (entry.sequence > this.eventSequence && entry.sequence > this.deliveredSequence)
    if (isEvent && entry.sequence > this.eventSequence) {
      this.#reportMissedEvents(entry.sequence - 1)
      this.eventSequence = entry.sequence
      if (entry.deadline > this.latestEventDeadline) this.latestEventDeadline = entry.deadline
    }
    if (entry.deadline <= now) {
      if (isEvent && isNew && entry.sequence > this.#expectEventsAfterSequence) this.listener.eventsMissed(this, 1)
      return
    }
    if (proven === undefined) {
      this.#getOrCreateEvents().appendReceived(entry, message, start, end)
      this.#onEventStored(entry)
    } else this.#appendEvent(entry, proven)
    if (!isNew) return
    if (isEvent) this.listener.event(this, entry)
    else this.listener.peerEntry(this, entry)
  }

  /** Removes the old entries that a resync didn't deliver again, because their keys must have been deleted. */
  *#removeUnconfirmed(resync: Resync): Steps {
    for (const entry of this.keyed.unconfirmed()) {
      this.keyed.delete(entry)
      const { kind, key } = entry
      if (kind === Kind.set && !isInitialEntryKey(key)) this.listener.removed(this, key)
      yield
    }
    resync.extraBytes = 0
  }

  // ---- `KeyedEntriesOwner` callbacks

  onValueExpired(entry: Entry): void {
    this.listener.expired(this, entry)
  }

  onEntryReplaced(version: number): void {
    this.#omissions?.onEntryReplaced(version)
  }

  onTombstoneCollected(version: number, now: number): void {
    if (version <= this.maxVersion) this.gcVersion = Math.max(this.gcVersion, version)
    this.#omissions?.onTombstoneCollected(version, now)
  }

  // ---- events

  /** Drops the events whose deadline has passed. */
  expire(_timer: Timer, now: number): void {
    this.#omissions?.expire(now)
    this.#expireEventsAt(this.events?.expire(now) ?? Infinity)
  }

  #appendEvent(entry: Entry, value: BorrowedBytes): void {
    this.#getOrCreateEvents().append(entry, value, 0, value.length)
    this.#onEventStored(entry)
  }

  #getOrCreateEvents(): EventLog {
    return (this.events ??= new EventLog(this.signature !== undefined))
  }

  /** Drops the oldest events beyond `maxEventBytes`, and schedules the expiry of the new one. */
  #onEventStored(entry: Entry): void {
    this.events?.dropOldest(this.limits.maxEventBytes, this.sentVersion)
    if (entry.deadline < (this.#eventTimer?.deadline ?? Infinity)) this.#expireEventsAt(entry.deadline)
  }

  /** Schedules the next event expiry, or cancels it if `deadline` is Infinity. */
  #expireEventsAt(deadline: number): void {
    if (this.#eventTimer !== undefined) this.#expiry.cancel(this.#eventTimer)
    this.#eventTimer = deadline === Infinity ? undefined : this.#expiry.add(this, deadline)
  }

  #clearEvents(): void {
    this.events = undefined
    this.#expireEventsAt(Infinity)
  }
}

/**
 * Estimates how many steps of background work it takes to expire an entry and garbage-collect its tombstone. Long keys
 * cost more, because each of the two operations reads or writes the key up to three times.
 */
function estimateCleanupSteps(key: string): number {
  if (3 * key.length < keyBytesPerStep) return cleanupStepsPerEntry
  return cleanupStepsPerEntry * (1 + 3 * Math.floor(textLength(key) / keyBytesPerStep))
}
