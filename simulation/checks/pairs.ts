/** Identifies one run of a simulated peer. `epoch` increases each time the peer starts. */
interface Observer {
  readonly index: number
  readonly epoch: number
}

/**
 * A map that stores one value for each pair of peers: an observing peer, and the name of the peer that it observes. The
 * observing peer's entries are discarded when it restarts.
 */
export class PeerPairMap<T> {
  readonly #byObserver = new Map<number, { epoch: number; byPeer: Map<string, T> }>()

  get(observer: Observer, peer: string): T | undefined {
    return this.#getEntries(observer).get(peer)
  }

  getOrCreate(observer: Observer, peer: string, create: () => T): T {
    const byPeer = this.#getEntries(observer)
    let value = byPeer.get(peer)
    if (value === undefined) byPeer.set(peer, (value = create()))
    return value
  }

  set(observer: Observer, peer: string, value: T): void {
    this.#getEntries(observer).set(peer, value)
  }

  delete(observer: Observer, peer: string): void {
    this.#getEntries(observer).delete(peer)
  }

  #getEntries(observer: Observer): Map<string, T> {
    let seen = this.#byObserver.get(observer.index)
    if (seen === undefined || seen.epoch !== observer.epoch) {
      seen = { epoch: observer.epoch, byPeer: new Map() }
      this.#byObserver.set(observer.index, seen)
    }
    return seen.byPeer
  }
}
