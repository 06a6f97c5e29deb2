import { capabilitiesKey } from './capabilities.js'
import type { EffectQueue } from './effect-queue.js'
import type { RunState } from './run-state.js'
import { type Entry, isInternalKey, isShared, Kind } from './state/entry.js'
import { decodeFormer, formerKey, type HeardEvents } from './state/heard-events.js'
import type { KeySpace, KeySpaceListener } from './state/keyspace.js'
import type { Omission, OmissionCause } from './state/omissions.js'
import { startKey } from './state/start-key.js'
import { copyOfValue, valueOf } from './state/value-heap.js'
import type { LogRecords } from './tables/log-records.js'

/** Routes the changes in every log: to the application as notices, or to the component that they concern. */
export class LogListener implements KeySpaceListener {
  readonly #run: Readonly<RunState>
  readonly #effects: EffectQueue
  readonly #records: LogRecords
  readonly #heard: HeardEvents

  constructor(run: RunState, effects: EffectQueue, records: LogRecords, heard: HeardEvents) {
    this.#run = run
    this.#effects = effects
    this.#records = records
    this.#heard = heard
  }

  // ---- keys

  changed(space: KeySpace, entry: Entry, value: Uint8Array): void {
    const { key } = entry
    if (!isInternalKey(key)) space.programVersion = entry.version
    else if (this.#consumeProtocolKey(space, entry)) return
    const deadline = entry.deadline === Infinity ? undefined : entry.deadline
    this.#effects.notify({ kind: 'set', peer: space.name, key, value, deadline })
  }

  /** Applies a key that the protocol uses. Returns true if no other layer needs to see it. */
  #consumeProtocolKey(space: KeySpace, entry: Entry): boolean {
    if (entry.key === capabilitiesKey) {
      const owner = this.#run.member(space.name)
      if (owner?.space === space) this.#run.running?.memberList.setCapabilities(owner, copyOfValue(entry))
    } else if (entry.key === formerKey) {
      const heard = this.#heard.latest(space.name, decodeFormer(valueOf(entry)))
      space.heardSequence = Math.max(space.heardSequence, heard)
    } else if (entry.key === startKey) this.#expectEventsIfYounger(space)
    return entry.key === capabilitiesKey || entry.key === startKey
  }

  removed(space: KeySpace, key: string): void {
    if (!isShared(key)) this.#effects.notify({ kind: 'delete', peer: space.name, key })
  }

  expired(space: KeySpace, entry: Entry): void {
    const { key, deadline } = entry
    if (isShared(key)) return
    this.#effects.notify({ kind: 'expired', peer: space.name, key, value: copyOfValue(entry), deadline })
  }

  omitted(space: KeySpace, omission: Omission, cause: OmissionCause): void {
    this.#run.running?.omissions.leftOut(space.name, omission, cause, this.#run.now)
  }

  // ---- table records

  shared(space: KeySpace, record: Entry): void {
    const { running, leaving, now } = this.#run
    if (leaving !== undefined && space !== running?.memberList.self.space) return
    running?.tables.logged(space, now)
    this.#records.mergeEntry(space, record, now)
  }

  sharedMissed(space: KeySpace): void {
    const owner = this.#run.member(space.name)
    if (owner !== undefined) this.#run.running?.tables.missed(owner)
  }

  // ---- events

  event(space: KeySpace, entry: Entry): void {
    space.programVersion = entry.version
    if (entry.version <= space.pastVersion && !entry.isForNewcomers) {
      const run = this.#run
      const isOlder = run.startOf(space.name, run.now) < run.startedAt
      if (isOlder && run.member(space.name)?.capabilities?.additions.has('newcomers') === true) return
    }
    const { key: event, sequence } = entry
    this.#effects.notify({ kind: 'event', peer: space.name, event, value: valueOf(entry), sequence })
  }

  eventsMissed(space: KeySpace, count: number): void {
    this.#effects.notify({ kind: 'missed', peer: space.name, count })
  }

  /** All events of a younger peer were meant for this one. A start time in the future means that a clock is wrong. */
  #expectEventsIfYounger(space: KeySpace): void {
    const { running, startedAt, now } = this.#run
    const start = this.#run.startOf(space.name, now)
    if (running?.joining.hasEverJoined === true && start > startedAt && start <= now) space.expectEventsAfter(0)
  }

  // ---- membership

  aboutPeer(space: KeySpace, entry: Entry): void {
    const { running, now } = this.#run
    const member = this.#run.member(space.name)
    if (running === undefined || member?.space !== space) return
    if (entry.kind !== Kind.set) return running.liveness.onMembershipEntry(member, entry, now)
    running.memberList.introduce(member, copyOfValue(entry))
    // Releases up to 1.7.0 may never publish their start time.
    this.#expectEventsIfYounger(space)
  }
}
