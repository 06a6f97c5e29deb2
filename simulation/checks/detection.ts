import type { Notice } from '../../lib/gossip/effects.js'
import type { CheckContext, Check, ObservedPeer } from './checker.js'

interface Death {
  readonly peer: string
  readonly incarnation: number
  readonly atMs: number
  /** Observers that have not noticed yet, by index, with the total duration of their own stalls at the crash. */
  readonly waiting: Map<number, number>
  /** Detection time of each observer, in order, without the observer's own stalls. */
  readonly tookMs: number[]
  /** Detection time of the last observer, including its own stalls. */
  tookWithStallsMs: number
  isLate: boolean
}

/**
 * Every peer that considered a crashed peer alive detects the crash within a time limit. The check also measures
 * detection times and counts false deaths.
 */
export class Detection implements Check {
  readonly #context: CheckContext
  readonly #boundMs: number
  readonly #open: Death[] = []
  readonly deaths: Death[] = []
  /** Number of times that an observer declared a running peer dead. */
  falseVerdicts = 0
  /** Like {@link falseVerdicts}, but counts a peer only once until all its observers consider it alive again. */
  falseDeaths = 0
  /** Running peers that are considered dead, with the indices of their observers. */
  readonly #falselyDead = new Map<string, Set<number>>()
  readonly #stalledMs: (observer: ObservedPeer) => number

  /** `stalledMs` returns the total duration of an observer's stalls, which do not count as detection time. */
  constructor(context: CheckContext, boundMs = Infinity, stalledMs: (observer: ObservedPeer) => number = () => 0) {
    this.#context = context
    this.#boundMs = boundMs
    this.#stalledMs = stalledMs
  }

  /** A peer crashes. Peers in `up` must notice if they know its current incarnation and consider it alive. */
  crashed(peer: ObservedPeer, up: readonly ObservedPeer[]): void {
    const incarnation = this.#context.truth.current(peer.name)?.numbers.at(-1) ?? 0
    const waiting = new Map<number, number>()
    for (const observer of up) {
      if (observer === peer) continue
      const view = observer.view(peer.name)
      const isAlive = view?.state === 'alive' || view?.state === 'suspect'
      if (isAlive && view.incarnation === incarnation) waiting.set(observer.index, this.#stalledMs(observer))
    }
    const death: Death = {
      peer: peer.name,
      incarnation,
      atMs: this.#context.nowMs(),
      waiting,
      tookMs: [],
      tookWithStallsMs: 0,
      isLate: false,
    }
    this.#open.push(death)
    this.deaths.push(death)
  }

  ended(peer: ObservedPeer): void {
    for (const death of this.#open) death.waiting.delete(peer.index)
    this.#falselyDead.delete(peer.name)
    for (const observers of this.#falselyDead.values()) observers.delete(peer.index)
  }

  noticed(observer: ObservedPeer, notice: Notice): void {
    if (notice.kind === 'peer:start') this.#falselyDead.get(notice.peer)?.delete(observer.index)
    if (notice.kind === 'peer:new') this.#noticed(observer, notice.peer, notice.incarnation - 1)
    if (notice.kind !== 'peer:stop' || notice.reason !== 'failed') return
    const record = this.#context.truth.current(notice.peer)
    const incarnation = this.#context.reportedIncarnation(observer, notice.peer) ?? 0
    this.#noticed(observer, notice.peer, incarnation)
    if (record?.ended !== undefined || record?.numbers.at(-1) !== incarnation) return
    this.falseVerdicts++
    const observers = this.#falselyDead.get(notice.peer)
    if (observers === undefined) this.#falselyDead.set(notice.peer, new Set([observer.index]))
    if (observers === undefined || observers.size === 0) this.falseDeaths++
    observers?.add(observer.index)
  }

  swept(): void {
    for (let i = this.#open.length - 1; i >= 0; i--) {
      const death = this.#open[i] as Death
      if (death.waiting.size === 0) this.#open.splice(i, 1)
      else if (!death.isLate && this.#context.nowMs() > death.atMs + this.#boundMs) {
        death.isLate = true
        const expected = `all to notice within ${this.#boundMs} ms`
        this.#context.report('crashes are detected', [death.peer], expected, `${death.waiting.size} did not`)
      }
    }
  }

  #noticed(observer: ObservedPeer, peer: string, incarnationMax: number): void {
    for (const death of this.#open) {
      const stalledMs = death.waiting.get(observer.index)
      if (death.peer !== peer || death.incarnation > incarnationMax || stalledMs === undefined) continue
      death.waiting.delete(observer.index)
      death.tookWithStallsMs = this.#context.nowMs() - death.atMs
      death.tookMs.push(death.tookWithStallsMs - (this.#stalledMs(observer) - stalledMs))
    }
  }
}
