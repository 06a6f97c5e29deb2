import { getPeerPort } from '../../peer/port.js'
import type { Telepathine } from '../../telepathine.js'

/**
 * The per-peer keys that an agent publishes: its routes and tags under `agentKey`, and its status under `statusKey`.
 */
export const agentKey = 'nanite:agent'
export const statusKey = 'nanite:status'

/** Callbacks for values that agents publish, and for membership changes. */
export interface AnnouncementHandlers {
  /** Called when an agent publishes a value, including an agent on this peer. */
  onPublished(agent: string, key: string, value: unknown): void
  /** Called when an agent removes a value. */
  onRetracted(agent: string, key: string): void
  onPeerAlive(peer: string): void
  onPeerDead(peer: string, reason: string): void
  onPeerForgotten(peer: string): void
  /** `onStart` and `onStop` are called when this peer starts and stops. */
  onStart(): void
  onStop(): void
}

/**
 * Publishes agents' keys, and delivers them to the registries of all mappers on a peer. It adds only one set of
 * listeners to the peer, regardless of the number of mappers.
 */
export class Announcements {
  readonly #peer: Telepathine
  readonly #subscribers = new Set<AnnouncementHandlers>()
  readonly #cleanups: (() => void)[] = []

  /** Returns the shared instance for a peer. */
  static of(peer: Telepathine): Announcements {
    return getPeerPort(peer).getOrCreate(Announcements, () => new Announcements(peer))
  }

  private constructor(peer: Telepathine) {
    this.#peer = peer
    getPeerPort(peer).registerLayerPrefix('nanite:')
  }

  /** Publishes a value. Subscribers on this peer are called directly, since a peer gets no events for its own keys. */
  publish(key: string, value: unknown): void {
    this.#peer.set(key, value)
    this.#notifyAll((subscriber) => subscriber.onPublished(this.#peer.name, key, value))
  }

  /** Removes a published value. */
  retract(key: string): void {
    this.#peer.delete(key)
    this.#notifyAll((subscriber) => subscriber.onRetracted(this.#peer.name, key))
  }

  /** Returns the last value that an agent published. */
  read(agent: string, key: string): unknown {
    return agent === this.#peer.name ? this.#peer.get(key) : this.#peer.getRemote(agent, key)
  }

  /** Adds a subscriber, and returns a function that removes it. */
  subscribe(subscriber: AnnouncementHandlers): () => void {
    this.#subscribers.add(subscriber)
    if (this.#subscribers.size === 1) this.#addPeerListeners()
    return () => {
      this.#subscribers.delete(subscriber)
      if (this.#subscribers.size === 0) for (const off of this.#cleanups.splice(0)) off()
    }
  }

  #addPeerListeners(): void {
    const on = (event: string, handle: (to: AnnouncementHandlers, name: string, detail: string) => void): void => {
      const listener = (name: string, detail: string): void => this.#notifyAll((each) => handle(each, name, detail))
      this.#peer.on(event, listener)
      this.#cleanups.push(() => this.#peer.off(event, listener))
    }
    this.#cleanups.push(
      this.#peer.know('nanite:*', (agent, value, key) => {
        this.#notifyAll((subscriber) => subscriber.onPublished(agent, key, value))
      }),
    )
    on('delete', (subscriber, agent, key) => subscriber.onRetracted(agent, key))
    on('peer:start', (subscriber, name) => subscriber.onPeerAlive(name))
    on('peer:stop', (subscriber, name, reason) => subscriber.onPeerDead(name, reason))
    on('peer:forgotten', (subscriber, name) => subscriber.onPeerForgotten(name))
    on('start', (subscriber) => subscriber.onStart())
    on('stop', (subscriber) => subscriber.onStop())
  }

  /** Calls `call` for each subscriber. Iterates over a copy, because a handler can add or remove subscribers. */
  #notifyAll(call: (subscriber: AnnouncementHandlers) => void): void {
    for (const subscriber of Array.from(this.#subscribers)) call(subscriber)
  }
}
