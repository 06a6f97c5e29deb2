import type { Notice } from '../../lib/gossip/effects.js'
import type { CheckContext, Check, ObservedPeer } from './checker.js'
import { PeerPairMap } from './pairs.js'

interface SeenVersions {
  incarnation: number
  gcVersion: number
  maxVersion: number
}

/**
 * Checks the versions in one peer's copy of another peer's log:
 *
 * - The tuple `(incarnation, gcVersion, maxVersion)` never decreases.
 * - There are no gaps. A copy at version v contains every key that was last changed at or before v.
 */
export class VersionsCheck implements Check {
  readonly #context: CheckContext
  readonly #seen = new PeerPairMap<SeenVersions>()
  /**
   * The names of all running peers. Each time a peer processes a message or timer, its view of one of these peers is
   * checked, in round-robin order.
   */
  #runningPeerNames: readonly string[] = []
  #roundRobinIndex = 0

  constructor(context: CheckContext) {
    this.#context = context
  }

  onNotice(observer: ObservedPeer, notice: Notice): void {
    if (!('peer' in notice)) return
    if (notice.kind === 'peer:forgotten') this.#seen.delete(observer, notice.peer)
    else this.#checkMonotonic(observer, notice.peer)
  }

  onStep(observer: ObservedPeer): void {
    const name = this.#runningPeerNames[this.#roundRobinIndex++ % this.#runningPeerNames.length]
    if (name !== undefined) this.#checkMonotonic(observer, name)
  }

  onSweep(up: readonly ObservedPeer[], watched: readonly ObservedPeer[]): void {
    this.#roundRobinIndex++
    this.#runningPeerNames = up.map(({ name }) => name)
    for (const observer of watched) {
      const owner = up[(observer.index + this.#roundRobinIndex) % up.length] as ObservedPeer
      if (owner === observer) continue
      this.#checkMonotonic(observer, owner.name)
      this.#checkForGaps(observer, owner)
    }
  }

  #checkMonotonic(observer: ObservedPeer, peer: string): void {
    const view = observer.view(peer)
    if (view === undefined) return
    const { incarnation, gcVersion, maxVersion } = view
    const seen = this.#seen.getOrCreate(observer, peer, () => ({ incarnation, gcVersion, maxVersion }))
    const order = incarnation - seen.incarnation || gcVersion - seen.gcVersion || maxVersion - seen.maxVersion
    if (order < 0) {
      const was = `at least incarnation ${seen.incarnation} gc ${seen.gcVersion} max ${seen.maxVersion}`
      const found = `incarnation ${incarnation} gc ${gcVersion} max ${maxVersion}`
      this.#context.report('versions rise', [observer.name, peer], was, found)
    }
    seen.incarnation = incarnation
    seen.gcVersion = gcVersion
    seen.maxVersion = maxVersion
  }

  #checkForGaps(observer: ObservedPeer, owner: ObservedPeer): void {
    const view = observer.view(owner.name)
    const own = owner.view(owner.name)
    if (view === undefined || own === undefined || view.incarnation !== own.incarnation) return
    if (view.maxVersion > own.maxVersion) {
      const found = `version ${view.maxVersion}`
      this.#context.report('no gaps', [observer.name, owner.name], `at most version ${own.maxVersion}`, found)
    }
    for (const key of owner.keys(owner.name)) {
      const version = owner.read(owner.name, key)?.version
      if (version === undefined || version > view.maxVersion) continue
      const known = observer.read(owner.name, key)?.version
      if (known === version) continue
      const found = `version ${known} while knowing all up to ${view.maxVersion}`
      this.#context.report('no gaps', [observer.name, owner.name], `${key} at version ${version}`, found)
    }
  }
}
