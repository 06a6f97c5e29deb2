import type { Notice } from '../../lib/gossip/effects.js'
import type { CheckContext, Check, ObservedPeer } from './checker.js'

interface Crash {
  readonly peer: string
  readonly incarnation: number
  readonly atMs: number
  /** The peers that haven't detected the crash yet. Maps each peer's index to its total stall time before the crash. */
  readonly waiting: Map<number, number>
  /** The time that each peer took to detect the crash, excluding its own stalls, in order of detection. */
  readonly detectionTimesMs: number[]
  /** The time that the slowest peer took to detect the crash, including its own stalls. */
  lastDetectionWithStallsMs: number
  isLate: boolean
}

/**
 * Checks that every peer that considered a crashed peer alive detects the crash within a time limit. Also measures
 * detection times and counts false positives.
 */
export class DetectionCheck implements Check {
  readonly #context: CheckContext
  readonly #timeoutMs: number
  readonly #undetectedCrashes: Crash[] = []
  readonly crashes: Crash[] = []
  /** Number of times that any peer declared a running peer dead. */
  falseDeathReports = 0
  /**
   * Number of false positives. Unlike {@link falseDeathReports}, this counts a wrongly declared death only once,
   * however many peers report it. The same peer is only counted again after all of them have seen it come back.
   */
  falseDeaths = 0
  /**
   * The running peers that are wrongly considered dead. Each maps to the indices of the peers that consider it dead.
   */
  readonly #falselyDead = new Map<string, Set<number>>()
  readonly #stalledMs: (observer: ObservedPeer) => number

  /** `stalledMs` returns a peer's total stall time, which is excluded from its detection time. */
  constructor(context: CheckContext, timeoutMs = Infinity, stalledMs: (observer: ObservedPeer) => number = () => 0) {
    this.#context = context
    this.#timeoutMs = timeoutMs
    this.#stalledMs = stalledMs
  }

  /**
   * Records that a peer crashed. Each running peer (`up`) that considers the crashed incarnation alive must then detect
   * the crash.
   */
  recordCrash(peer: ObservedPeer, up: readonly ObservedPeer[]): void {
    const incarnation = this.#context.truth.getLatestRecord(peer.name)?.incarnations.at(-1) ?? 0
    const waiting = new Map<number, number>()
    for (const observer of up) {
      if (observer === peer) continue
      const view = observer.view(peer.name)
      const isAlive = view?.state === 'alive' || view?.state === 'suspect'
      if (isAlive && view.incarnation === incarnation) waiting.set(observer.index, this.#stalledMs(observer))
    }
    const death: Crash = {
      peer: peer.name,
      incarnation,
      atMs: this.#context.nowMs(),
      waiting,
      detectionTimesMs: [],
      lastDetectionWithStallsMs: 0,
      isLate: false,
    }
    this.#undetectedCrashes.push(death)
    this.crashes.push(death)
  }

  onEnd(peer: ObservedPeer): void {
    for (const death of this.#undetectedCrashes) death.waiting.delete(peer.index)
    this.#falselyDead.delete(peer.name)
    for (const observers of this.#falselyDead.values()) observers.delete(peer.index)
  }

  onNotice(observer: ObservedPeer, notice: Notice): void {
    if (notice.kind === 'peer:start') this.#falselyDead.get(notice.peer)?.delete(observer.index)
    if (notice.kind === 'peer:new') this.#recordDetection(observer, notice.peer, notice.incarnation - 1)
    if (notice.kind !== 'peer:stop' || notice.reason !== 'failed') return
    const record = this.#context.truth.getLatestRecord(notice.peer)
    const incarnation = this.#context.reportedIncarnation(observer, notice.peer) ?? 0
    this.#recordDetection(observer, notice.peer, incarnation)
    if (record?.ended !== undefined || record?.incarnations.at(-1) !== incarnation) return
    this.falseDeathReports++
    const observers = this.#falselyDead.get(notice.peer)
    if (observers === undefined) this.#falselyDead.set(notice.peer, new Set([observer.index]))
    if (observers === undefined || observers.size === 0) this.falseDeaths++
    observers?.add(observer.index)
  }

  onSweep(): void {
    for (let i = this.#undetectedCrashes.length - 1; i >= 0; i--) {
      const death = this.#undetectedCrashes[i] as Crash
      if (death.waiting.size === 0) this.#undetectedCrashes.splice(i, 1)
      else if (!death.isLate && this.#context.nowMs() > death.atMs + this.#timeoutMs) {
        death.isLate = true
        const expected = `all to notice within ${this.#timeoutMs} ms`
        this.#context.report('crashes are detected', [death.peer], expected, `${death.waiting.size} did not`)
      }
    }
  }

  #recordDetection(observer: ObservedPeer, peer: string, maxIncarnation: number): void {
    for (const death of this.#undetectedCrashes) {
      const stalledMs = death.waiting.get(observer.index)
      if (death.peer !== peer || death.incarnation > maxIncarnation || stalledMs === undefined) continue
      death.waiting.delete(observer.index)
      death.lastDetectionWithStallsMs = this.#context.nowMs() - death.atMs
      death.detectionTimesMs.push(death.lastDetectionWithStallsMs - (this.#stalledMs(observer) - stalledMs))
    }
  }
}
