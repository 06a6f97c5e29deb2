import type { Notice } from '../../lib/gossip/effects.js'
import type { CheckContext, Check, ObservedPeer } from './checker.js'
import { PeerPairMap } from './pairs.js'

/**
 * Delayed messages can make a crashed peer appear alive for this long after the crash, or after the last replayed
 * message.
 */
const maxMessageDelayMs = 60_000

interface Membership {
  incarnation: number
  state: 'alive' | 'left' | 'failed'
  /** The peer's last known heartbeat counter at the time that `peer:stop` was emitted for it. */
  beat?: number | undefined
}

/**
 * Checks that peers emit `peer:start` and `peer:stop` correctly:
 *
 * - The two events alternate for each peer.
 * - A peer that left returns only with a new incarnation.
 * - A dead peer returns only with a newer heartbeat or a new incarnation.
 * - A crashed peer does not return with its old incarnation once delayed messages have arrived.
 */
export class LivenessCheck implements Check {
  readonly #context: CheckContext
  readonly #members = new PeerPairMap<Membership>()

  constructor(context: CheckContext) {
    this.#context = context
  }

  onNotice(observer: ObservedPeer, notice: Notice, batch: readonly Notice[], at: number): void {
    switch (notice.kind) {
      case 'peer:new':
        this.#recordIncarnation(observer, notice.peer, notice.incarnation)
        break
      case 'peer:start':
        this.#checkStart(observer, notice.peer)
        break
      case 'peer:stop':
        this.#checkStop(observer, notice, batch.slice(at + 1))
        break
      case 'peer:forgotten':
        this.#members.delete(observer, notice.peer)
    }
  }

  #recordIncarnation(observer: ObservedPeer, peer: string, incarnation: number): void {
    const member = this.#members.get(observer, peer)
    if (member === undefined) this.#members.set(observer, peer, { incarnation, state: 'failed' })
    else if (member.incarnation !== incarnation) {
      this.#members.set(observer, peer, { incarnation, state: member.state === 'alive' ? 'alive' : 'failed' })
    }
  }

  #checkStart(observer: ObservedPeer, peer: string): void {
    const known = this.#members.get(observer, peer)
    const incarnation = known?.incarnation ?? 0
    if (known !== undefined && known.incarnation === incarnation) {
      if (known.state === 'left') this.#report('left stays left', observer, peer, 'a newer incarnation', 'it returned')
      if (known.state === 'alive') this.#report('starts and stops alternate', observer, peer, 'a stop', 'a start')
      this.#checkHeartbeat(observer, peer, known)
    }
    const record = this.#context.truth.record(peer, incarnation)
    const sentUntilMs = Math.max(record?.endedAtMs ?? 0, this.#context.truth.lastReplayAtMs)
    if (record?.ended === 'crashed' && this.#context.nowMs() > sentUntilMs + maxMessageDelayMs) {
      const found = `it returned ${this.#context.nowMs() - record.endedAtMs} ms after its end`
      this.#report('the dead stay dead', observer, peer, 'a newer incarnation', found)
    }
    this.#members.set(observer, peer, { incarnation, state: 'alive' })
  }

  #checkHeartbeat(observer: ObservedPeer, peer: string, { incarnation, beat }: Membership): void {
    const view = observer.view(peer)
    if (beat === undefined || view === undefined || view.incarnation !== incarnation || view.beat > beat) return
    this.#report('the dead stay dead', observer, peer, `a heartbeat after ${beat}`, `it returned at ${view.beat}`)
  }

  #checkStop(observer: ObservedPeer, notice: Extract<Notice, { kind: 'peer:stop' }>, rest: readonly Notice[]): void {
    const { peer, reason } = notice
    const known = this.#members.get(observer, peer)
    if (known?.state !== 'alive') {
      this.#report('starts and stops alternate', observer, peer, 'a start', `a stop (${reason})`)
    }
    const incarnation = known?.incarnation ?? 0
    const view = observer.view(peer)
    // If the peer came back later in the same batch of events, `view` already shows that newer state.
    const isBack = rest.some((later) => later.kind === 'peer:start' && later.peer === peer)
    const beat = view?.state === 'dead' && !isBack ? view.beat : undefined
    this.#members.set(observer, peer, { incarnation, state: reason, beat })
    const record = this.#context.truth.record(peer, incarnation)
    if (reason === 'left' && record !== undefined && record.ended !== 'left') {
      this.#report('nothing made up', observer, peer, 'a peer that left', `one that ${record.ended ?? 'is running'}`)
    }
  }

  #report(invariant: string, observer: ObservedPeer, peer: string, expected: string, found: string): void {
    this.#context.report(invariant, [observer.name, peer], expected, found)
  }
}
