import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import type { Steps } from '../../common/pure/slices.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'
import { isInitialEntryKey, type LogOpening } from '../wire/records.js'
import { Entry, isForNewcomers, isTableKey, Kind } from './entry.js'
import { formerIncarnationsKey } from './delivered-events.js'
import { KeyLog } from './key-log.js'
import { copyValue, viewValue } from './value-heap.js'

/** The events that a new incarnation keeps, and the sequence number of the latest one. */
interface CarriedOverEvents {
  readonly kept: readonly { readonly entry: Entry; readonly value: Uint8Array }[]
  readonly eventSequence: number
}

/** The local peer's log, which is the only one that it writes to. Assigns versions to new entries, and signs them. */
export class LocalKeyLog extends KeyLog {
  /** The entries written since the last signature. Limited to `maxSignedBatch`. */
  #unsignedEntries: Entry[] = []
  /** The background task from the latest `restart`, which renumbers the entries. */
  #renumberTask: Steps | undefined
  /** While a renumbering is in progress: the keys written since it started, ordered by their last write. */
  #keysWrittenDuringRestart: Set<string> | undefined

  /**
   * Appends an entry. The caller must have checked the size limits. `forNewcomers` controls whether an event is also
   * delivered to peers that join later.
   */
  write(kind: Kind, key: string, value: BorrowedBytes, deadline: number, now: number, forNewcomers = true): Entry {
    this.keyed.collectExcessTombstones(now)
    this.#keysWrittenDuringRestart?.delete(key)
    this.#keysWrittenDuringRestart?.add(key)
    if (kind === Kind.event && isForNewcomers(this.maxVersion, this.eventSequence) !== forNewcomers) this.#skipVersion()
    return this.append(kind, key, value, deadline, now)
  }

  protected override store(
    before: Entry | undefined,
    kind: Kind,
    key: string,
    value: BorrowedBytes,
    deadline: number,
    now: number,
  ): Entry {
    const entry = super.store(before, kind, key, value, deadline, now)
    this.#signLater(entry)
    return entry
  }

  /** Skips a version number, as if its entry had been replaced. */
  #skipVersion(): void {
    this.maxVersion++
    if (this.signature !== undefined) this.#signLater(new Entry(Kind.tombstone, '', this.maxVersion, 0))
  }

  #signLater(entry: Entry): void {
    if (this.signature === undefined || this.#unsignedEntries.push(entry) < thresholds.maxSignedBatch) return
    thresholdHits.maxSignedBatch++
    this.sign()
  }

  /** Signs the entries since the last signature. Does nothing in clusters without certificates. */
  override sign(): void {
    if (this.#unsignedEntries.length === 0) return
    const entries = this.#unsignedEntries.splice(0)
    for (const entry of entries) {
      if (entry.kind > Kind.tombstone) continue
      const held = this.keyed.get(entry.key)
      entry.isSuperseded = held?.version !== entry.version
      // The value may have expired since it was written.
      entry.kind = held?.kind ?? entry.kind
    }
    this.signature?.sign(entries, this.eventSequence, (entry, value) => {
      if (entry.kind > Kind.tombstone) return this.events?.replaceValue(entry.version, value)
      this.keyed.replaceValue(entry, value)
      if (entry.kind === Kind.set && isTableKey(entry.key)) this.listener.tableRecord(this, entry)
    })
  }

  /**
   * Renumbers the current entries from version 1, for a new incarnation. Tombstones are dropped. Events are dropped
   * too, unless `formerIncarnations` lists the incarnations that published them, in which case they keep their sequence
   * numbers.
   *
   * Keys can be read and written between the returned steps, but the log must not be sent or given new events until the
   * last step has run.
   */
  restart(opening: LogOpening, formerIncarnations: Uint8Array | undefined, now: number): Steps {
    const events = formerIncarnations === undefined ? [] : (this.events?.getEntriesByKind(Kind.event, Kind.event) ?? [])
    const kept = events.map((entry) => ({ entry, value: copyValue(entry) }))
    const eventSequence = formerIncarnations === undefined ? 0 : this.eventSequence
    this.#renumberTask?.return()
    this.#keysWrittenDuringRestart = undefined
    this.#unsignedEntries = []
    this.markAllUnconfirmed()
    this.maxVersion = 0
    this.eventSequence = 0
    this.writeInitialEntries(opening, now)
    if (formerIncarnations !== undefined && eventSequence > 0)
      this.write(Kind.set, formerIncarnationsKey, formerIncarnations, Infinity, now)
    this.#keysWrittenDuringRestart = new Set()
    return (this.#renumberTask = this.#renumber(this.#keysWrittenDuringRestart, { kept, eventSequence }, now))
  }

  *#renumber(writtenKeys: Set<string>, events: CarriedOverEvents, now: number): Steps {
    for (const entry of this.keyed.unconfirmed()) {
      this.#rewrite(entry, now)
      yield
    }
    // Other peers must receive the keys in the order in which they were written.
    for (const key of writtenKeys) {
      const entry = this.keyed.get(key)
      if (entry !== undefined) this.#rewrite(entry, now)
      yield
    }
    this.#keysWrittenDuringRestart = undefined
    this.gcVersion = 0
    for (const { entry, value } of events.kept) {
      this.eventSequence = entry.sequence - 1
      this.write(Kind.event, entry.key, value, entry.deadline, now, entry.isForNewcomers)
    }
    this.eventSequence = events.eventSequence
  }

  #rewrite(entry: Entry, now: number): void {
    const { kind, key, deadline } = entry
    if (kind !== Kind.set || isInitialEntryKey(key) || key === formerIncarnationsKey) this.keyed.delete(entry)
    else this.store(entry, kind, key, viewValue(entry), deadline, now)
  }

  /** Records that the log has been sent up to this version. Infinity means that there is no peer to send it to. */
  markSent(version: number): void {
    this.sentVersion = version
    this.events?.dropOldest(this.limits.maxEventBytes, version)
  }

  override clear(): void {
    super.clear()
    this.#renumberTask?.return()
    this.#keysWrittenDuringRestart = undefined
    this.#unsignedEntries = []
  }
}
