/** One start of a simulated peer. */
interface Observer {
  readonly index: number
  readonly epoch: number
}

/** A map from pairs of observer and peer. The entries of an observer expire when it restarts. */
export class Pairs<T> {
  readonly #byObserver = new Map<number, { epoch: number; byPeer: Map<string, T> }>()

  get(observer: Observer, peer: string): T | undefined {
    return this.#of(observer).get(peer)
  }

  /** Returns the entry. If there is none, stores and returns `fresh()`. */
  ensure(observer: Observer, peer: string, fresh: () => T): T {
    const byPeer = this.#of(observer)
    let value = byPeer.get(peer)
    if (value === undefined) byPeer.set(peer, (value = fresh()))
    return value
  }

  set(observer: Observer, peer: string, value: T): void {
    this.#of(observer).set(peer, value)
  }

  delete(observer: Observer, peer: string): void {
    this.#of(observer).delete(peer)
  }

  #of(observer: Observer): Map<string, T> {
    let seen = this.#byObserver.get(observer.index)
    if (seen === undefined || seen.epoch !== observer.epoch) {
      seen = { epoch: observer.epoch, byPeer: new Map() }
      this.#byObserver.set(observer.index, seen)
    }
    return seen.byPeer
  }
}
