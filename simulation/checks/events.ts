import type { Notice } from '../../lib/gossip/effects.js'
import type { CheckContext, Check, ObservedPeer } from './checker.js'
import { fingerprint } from '../report/trace.js'
import { Pairs } from './pairs.js'

interface Progress {
  incarnation: number
  /** Index of the next event. All earlier events were received or skipped. */
  next: number
  /** Number of skipped events that were still available and are not reported as missed yet. */
  unreported: number
  /** When the observer discovered the sender, virtual milliseconds. */
  readonly metAtMs: number
}

/** Each peer receives an event at most once, in the order of the sender. It reports how many events it missed. */
export class Events implements Check {
  readonly #context: CheckContext
  readonly #progress = new Pairs<Progress>()
  /** By process and run of the sender, under any incarnation: the events before this index were heard, or passed. */
  readonly #heard = new Map<string, number>()

  constructor(context: CheckContext) {
    this.#context = context
  }

  noticed(observer: ObservedPeer, notice: Notice, batch: readonly Notice[], at: number): void {
    if (notice.kind === 'event') this.#event(observer, notice)
    else if (notice.kind === 'missed') this.#of(observer, notice.peer).unreported -= notice.count
    else if (notice.kind === 'peer:forgotten') this.#progress.delete(observer, notice.peer)
    else if (notice.kind === 'peer:new') this.#of(observer, notice.peer, notice.incarnation)
    if (at === batch.length - 1) this.#settle(observer, batch)
  }

  #event(observer: ObservedPeer, { peer, event, value }: Extract<Notice, { kind: 'event' }>): void {
    const progress = this.#of(observer, peer)
    const record = this.#context.truth.record(peer, progress.incarnation)
    const events = record?.events ?? []
    const hash = fingerprint(value)
    const is = (index: number): boolean => events[index]?.event === event && events[index]?.hash === hash
    let index = progress.next
    while (index < events.length && !is(index)) index++
    if (index === events.length) {
      const wasReceived = events.some((_, earlier) => is(earlier))
      const found = wasReceived ? `"${event}" again or too late` : `"${event}", which was never said`
      this.#report(wasReceived ? 'events once and in order' : 'nothing made up', observer, peer, progress.next, found)
      return
    }
    const nowMs = this.#context.nowMs()
    // A process that has stopped and started, or had forgotten the sender, skips what it has heard.
    const pair = `${observer.index} ${observer.machine?.epoch} ${peer} ${record?.numbers[0]}`
    const heard = this.#heard.get(pair) ?? 0
    this.#heard.set(pair, index + 1)
    for (const { untilMs, forNewcomers, atMs } of events.slice(Math.max(progress.next, heard), index)) {
      if (untilMs > nowMs && (forNewcomers || atMs > progress.metAtMs)) progress.unreported++
    }
    progress.next = index + 1
  }

  /** At the end of a batch, all skipped events must have been reported. */
  #settle(observer: ObservedPeer, batch: readonly Notice[]): void {
    for (const notice of batch) {
      if (notice.kind !== 'event') continue
      const progress = this.#of(observer, notice.peer)
      const { unreported, next } = progress
      if (unreported > 0) this.#report('missed events are reported', observer, notice.peer, next, `${unreported} not`)
      progress.unreported = 0
    }
  }

  #of(observer: ObservedPeer, peer: string, now?: number): Progress {
    const incarnation = now ?? this.#context.reportedIncarnation(observer, peer)
    const fresh = { incarnation: incarnation ?? 0, next: 0, unreported: 0, metAtMs: this.#context.nowMs() }
    const progress = this.#progress.ensure(observer, peer, () => fresh)
    if (incarnation === undefined || progress.incarnation === incarnation) return progress
    this.#progress.set(observer, peer, fresh)
    return fresh
  }

  #report(invariant: string, observer: ObservedPeer, peer: string, next: number, found: string): void {
    this.#context.report(invariant, [observer.name, peer], `event ${next} or later`, found)
  }
}
