import type { Notice } from '../../lib/gossip/effects.js'
import type { CheckContext, Check, ObservedPeer } from './checker.js'
import type { Write } from './ground-truth.js'
import { fingerprint } from '../report/trace.js'
import { bytesEqual } from './convergence.js'

type KeyNotice = Extract<Notice, { kind: 'set' | 'delete' | 'expired' }>

/**
 * Checks that reads are consistent with change events. When the protocol emits an event (an internal notice) for a key,
 * reading that key must return the reported value, unless a later change has already replaced it.
 */
export class CallbacksCheck implements Check {
  readonly #context: CheckContext

  constructor(context: CheckContext) {
    this.#context = context
  }

  onNotice(observer: ObservedPeer, notice: Notice, batch: readonly Notice[], at: number): void {
    if (notice.kind !== 'set' && notice.kind !== 'delete' && notice.kind !== 'expired') return
    const { peer, key } = notice
    // A peer is only notified about its own keys when they expire, and it may have set them again since then.
    if (peer === observer.name) return
    for (let i = at + 1; i < batch.length; i++) {
      const later = batch[i] as Notice
      if ('peer' in later && later.peer === peer && (!('key' in later) || later.key === key)) return
    }
    const reading = observer.read(peer, key)
    const value = notice.kind === 'set' ? notice.value : undefined
    if (bytesEqual(value, reading?.value)) return
    if (this.#wasOverwritten(observer, notice, reading)) return
    const found = reading === undefined ? 'nothing' : `version ${reading.version}, another value`
    const expected = `to read what "${notice.kind}" of ${key} said`
    this.#context.report('callbacks agree with what can be read', [observer.name, peer], expected, found)
  }

  /**
   * Whether the value that was read comes from a later write by the key's owner, in the same incarnation or a later
   * one. This can happen because a `Telepathine` peer applies a whole batch of changes before it emits any of their
   * events.
   */
  #wasOverwritten(o: ObservedPeer, notice: KeyNotice, reading: ReturnType<ObservedPeer['read']>): boolean {
    const { truth } = this.#context
    const { peer, key } = notice
    const hash = reading && fingerprint(reading.value)
    const announcedHash = notice.kind === 'delete' ? undefined : fingerprint(notice.value)
    const isAnnounced = (write: Write): boolean =>
      write.hash === announcedHash && (notice.kind !== 'expired' || write.deadlineMs <= this.#context.nowMs())
    const known = this.#context.reportedIncarnation(o, peer)
    const reported = known === undefined ? undefined : truth.record(peer, known)
    return truth.recordsFrom(peer, reported).some((record) => {
      if (record.canAdopt && (hash === undefined || truth.wasSet(key, hash))) return true
      const writes = record.keys.get(key) ?? []
      const isNext = record !== reported
      // Without a version, the event could refer to any of several identical writes, so assume the earliest.
      const index = reading?.version === undefined ? writes.findIndex(isAnnounced) : writes.findLastIndex(isAnnounced)
      const last = isNext ? -1 : index
      if (last < 0 && !isNext) return false
      const hasExpired = (deadlineMs: number): boolean => hash === undefined && deadlineMs <= this.#context.nowMs()
      return writes.slice(last + 1).some((write) => write.hash === hash || hasExpired(write.deadlineMs))
    })
  }
}
