import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import type { Steps } from '../../common/pure/slices.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'
import { isOpeningKey, type LogOpening } from '../wire/records.js'
import { Entry, isForNewcomers, isTableKey, Kind } from './entry.js'
import { formerIncarnationsKey } from './delivered-events.js'
import { KeyLog } from './key-log.js'
import { copyValue, viewValue } from './value-heap.js'

/** The events that a new incarnation keeps, and the number of the latest one. */
interface CarriedOverEvents {
  readonly kept: readonly { readonly entry: Entry; readonly value: Uint8Array }[]
  readonly eventSequence: number
}

/** The log of this peer, the only one that it writes: it numbers the entries, and signs them. */
export class LocalKeyLog extends KeyLog {
  /** The entries since the last signature. At most `maxSignedBatch`. */
  #unsigned: Entry[] = []
  /** The steps of the latest restart. */
  #renumbering: Steps | undefined
  /** While those last: the keys that were written meanwhile, the latest last. */
  #keysWrittenDuringRestart: Set<string> | undefined

  /**
   * Appends an entry. The caller has checked the limits. `forNewcomers`: whether an event is also for peers that join
   * later.
   */
  write(kind: Kind, key: string, value: BorrowedBytes, deadline: number, now: number, forNewcomers = true): Entry {
    this.keyed.collectExcess(now)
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

  /** Leaves out a version, as if its entry had been replaced. */
  #skipVersion(): void {
    this.maxVersion++
    if (this.signature !== undefined) this.#signLater(new Entry(Kind.tombstone, '', this.maxVersion, 0))
  }

  #signLater(entry: Entry): void {
    if (this.signature === undefined || this.#unsigned.push(entry) < thresholds.maxSignedBatch) return
    crossings.maxSignedBatch++
    this.sign()
  }

  /** Signs the entries since the last signature. Does nothing in clusters without certificates. */
  override sign(): void {
    if (this.#unsigned.length === 0) return
    const entries = this.#unsigned.splice(0)
    for (const entry of entries) {
      if (entry.kind > Kind.tombstone) continue
      const held = this.keyed.get(entry.key)
      entry.isSuperseded = held?.version !== entry.version
      // A value may have expired since.
      entry.kind = held?.kind ?? entry.kind
    }
    this.signature?.sign(entries, this.eventSequence, (entry, value) => {
      if (entry.kind > Kind.tombstone) return this.events?.replaceValue(entry.version, value)
      this.keyed.replaceValue(entry, value)
      if (entry.kind === Kind.set && isTableKey(entry.key)) this.listener.tableRecord(this, entry)
    })
  }

  /**
   * Renumbers the entries in force from version 1, for a new incarnation of the owner. Tombstones are dropped. So are
   * events, unless `former` names the incarnations that have had them: then they keep their numbers.
   *
   * Keys can be read and written between the returned steps. The log must not be sent, nor get events, before the last.
   */
  restart(opening: LogOpening, formerIncarnations: Uint8Array | undefined, now: number): Steps {
    const events = formerIncarnations === undefined ? [] : (this.events?.ofKinds(Kind.event, Kind.event) ?? [])
    const kept = events.map((entry) => ({ entry, value: copyValue(entry) }))
    const eventSequence = formerIncarnations === undefined ? 0 : this.eventSequence
    this.#renumbering?.return()
    this.#keysWrittenDuringRestart = undefined
    this.#unsigned = []
    this.unconfirmAll()
    this.maxVersion = 0
    this.eventSequence = 0
    this.writeOpening(opening, now)
    if (formerIncarnations !== undefined && eventSequence > 0)
      this.write(Kind.set, formerIncarnationsKey, formerIncarnations, Infinity, now)
    this.#keysWrittenDuringRestart = new Set()
    return (this.#renumbering = this.#renumber(this.#keysWrittenDuringRestart, { kept, eventSequence }, now))
  }

  *#renumber(writtenKeys: Set<string>, events: CarriedOverEvents, now: number): Steps {
    for (const entry of this.keyed.unconfirmed()) {
      this.#rewrite(entry, now)
      yield
    }
    // Other peers must get the keys in the order of their writes.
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
    if (kind !== Kind.set || isOpeningKey(key) || key === formerIncarnationsKey) this.keyed.delete(entry)
    else this.store(entry, kind, key, viewValue(entry), deadline, now)
  }

  /** The own log has been sent up to this version; Infinity: there is no peer to send it to. */
  markSent(version: number): void {
    this.sentVersion = version
    this.events?.dropOldest(this.limits.maxEventBytes, version)
  }

  override clear(): void {
    super.clear()
    this.#renumbering?.return()
    this.#keysWrittenDuringRestart = undefined
    this.#unsigned = []
  }
}
