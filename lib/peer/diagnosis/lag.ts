import { type CheckDeps, ongoingProblemTtlMs, formatShortList } from './deps.js'

/** How long lag must last before it is reported. Bursts and short outages clear up sooner. */
const reportAfterMs = 5_000

/** Detects peers that persistently lag behind this peer's updates, and detects when this peer lags behind others. */
export class LagCheck {
  readonly #deps: CheckDeps
  /** When each lagging peer, including this one, started to lag. */
  #laggingSince = new Map<string, number>()

  constructor(deps: CheckDeps) {
    this.#deps = deps
  }

  check(now: number): void {
    const { view } = this.#deps
    const lags = view.lags(now)
    if (lags === undefined && this.#laggingSince.size === 0) return
    const { readers = [], owners = [] } = lags ?? {}
    // A joining peer is expected to lag during its initial sync.
    const peers = owners.length > 0 && view.hasJoined ? [view.name, ...readers] : readers
    this.#laggingSince = new Map(peers.map((peer) => [peer, this.#laggingSince.get(peer) ?? now]))
    for (const [peer, since] of this.#laggingSince) {
      if (now < since + reportAfterMs) continue
      if (peer === view.name)
        this.#report(peer, `this peer is lagging behind the updates from ${formatShortList(owners)}`)
      else this.#report(peer, `${peer} is lagging behind this peer's updates`)
    }
  }

  #report(subject: string, cause: string): void {
    const remedy = "if this persists, write less, or check the lagging peer's bandwidth and event loop"
    this.#deps.problems.report({ kind: 'lag', subject, cause, remedy }, ongoingProblemTtlMs)
  }
}
