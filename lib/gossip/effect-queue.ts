import type { RejectionCode } from '../common/pure/rejection-code.js'
import { Slices, type Steps } from '../common/pure/slices.js'
import type { Effects, Notice, Send } from './effects.js'
import { isTableKey } from './state/entry.js'

/**
 * The traffic classes in the metrics: broadcasts (`news`), anti-entropy (`repair`) and failure detection (`liveness`).
 */
export type TrafficClass = 'news' | 'repair' | 'liveness'

/** The number of messages and bytes in one traffic class. */
export interface TrafficCounter {
  messages: number
  bytes: number
}

/** Creates a zeroed counter for each traffic class. */
export function createTrafficCounters(): Record<TrafficClass, TrafficCounter> {
  return { news: { messages: 0, bytes: 0 }, repair: { messages: 0, bytes: 0 }, liveness: { messages: 0, bytes: 0 } }
}

/** Internal events (`Notice`) of these kinds must not be delivered before the pending key changes of any peer. */
const globallyOrderedNotices: ReadonlySet<Notice['kind']> = new Set(['joined', 'synced', 'omitted'])

const noEffects: Effects = { sends: [], notices: [], links: undefined, drops: [] }

/** Collects effects until the host takes them. */
export class EffectQueue {
  readonly sent = createTrafficCounters()
  /** Number of calls to `reject`. */
  rejected = 0
  /**
   * Emits the internal `delete` events for the keys of a removed log, spread over several ticks. Later events about the
   * same peer are queued here too, to preserve their order.
   */
  readonly slices = new Slices()
  /** The effects collected so far. Undefined while there are none, so that idle calls allocate nothing. */
  #effects: Effects | undefined

  send(kind: TrafficClass, to: string, via: Send['via'], parts: readonly Uint8Array[]): number {
    let bytes = 0
    for (const part of parts) bytes += part.length
    const sent = this.sent[kind]
    sent.messages++
    sent.bytes += bytes
    this.#pendingEffects.sends.push({ to, via, parts, isRepair: kind === 'repair' })
    return bytes
  }

  notify(notice: Notice): void {
    if (this.slices.isIdle) return this.#addNotice(notice)
    const peer = 'peer' in notice ? notice.peer : undefined
    const mustWait = peer === undefined ? globallyOrderedNotices.has(notice.kind) : this.slices.has(peer)
    if (mustWait) this.slices.add(() => this.#addNotice(notice), peer)
    else this.#addNotice(notice)
  }

  /** Reports a peer's keys as deleted. `keys` comes from `KeyLog.walkKeys`, and is iterated later, in slices. */
  notifyDeleted(peer: string, keys: Iterable<string | undefined>): void {
    this.slices.add(this.#addDeleteNotices(peer, keys), peer)
  }

  *#addDeleteNotices(peer: string, keys: Iterable<string | undefined>): Steps {
    for (const key of keys) {
      if (key !== undefined && !isTableKey(key)) this.#addNotice({ kind: 'delete', peer, key })
      yield
    }
  }

  #addNotice(notice: Notice): void {
    this.#pendingEffects.notices.push(notice)
  }

  /** Counts and reports a message that was dropped. */
  reject(from: string, reason: string, code: RejectionCode): void {
    this.rejected++
    this.notify({ kind: 'rejected', from, reason, code })
  }

  setConnectedPeers(names: readonly string[]): void {
    this.#pendingEffects.links = names
  }

  disconnect(name: string): void {
    this.#pendingEffects.drops.push(name)
  }

  get isEmpty(): boolean {
    return this.#effects === undefined && this.slices.isIdle
  }

  take(): Effects {
    const effects = this.#effects ?? noEffects
    this.#effects = undefined
    return effects
  }

  get #pendingEffects(): Effects {
    return (this.#effects ??= { sends: [], notices: [], links: undefined, drops: [] })
  }
}
