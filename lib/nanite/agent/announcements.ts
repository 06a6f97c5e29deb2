import { getPeerPort } from '../../peer/port.js'
import type { Telepathine } from '../../telepathine.js'

/** The keys in which an agent publishes its routes and its status. */
export const agentKey = 'nanite:agent'
export const statusKey = 'nanite:status'

/** Receives what agents publish, and which peers are alive. */
export interface AnnouncementHandlers {
  /** An agent, which may be on this peer, published a value. */
  published(agent: string, key: string, value: unknown): void
  /** An agent removed a value. */
  retracted(agent: string, key: string): void
  alive(peer: string): void
  dead(peer: string, reason: string): void
  forgotten(peer: string): void
  /** This peer started or stopped. */
  started(): void
  stopped(): void
}

/**
 * Publishes keys of agents, and distributes them to the registries of all mappers on a peer. However many there are,
 * the peer has one set of listeners.
 */
export class Announcements {
  readonly #peer: Telepathine
  readonly #subscribers = new Set<AnnouncementHandlers>()
  readonly #cleanups: (() => void)[] = []

  /** The instance of a peer. */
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
    this.#notifyAll((subscriber) => subscriber.published(this.#peer.name, key, value))
  }

  /** Removes a published value. */
  retract(key: string): void {
    this.#peer.delete(key)
    this.#notifyAll((subscriber) => subscriber.retracted(this.#peer.name, key))
  }

  /** Returns the last value that an agent published. */
  read(agent: string, key: string): unknown {
    return agent === this.#peer.name ? this.#peer.get(key) : this.#peer.getRemote(agent, key)
  }

  /** Adds a subscriber, and returns a function that removes it. */
  subscribe(subscriber: AnnouncementHandlers): () => void {
    this.#subscribers.add(subscriber)
    if (this.#subscribers.size === 1) this.#listen()
    return () => {
      this.#subscribers.delete(subscriber)
      if (this.#subscribers.size === 0) for (const off of this.#cleanups.splice(0)) off()
    }
  }

  #listen(): void {
    const on = (event: string, handle: (to: AnnouncementHandlers, name: string, detail: string) => void): void => {
      const listener = (name: string, detail: string): void => this.#notifyAll((each) => handle(each, name, detail))
      this.#peer.on(event, listener)
      this.#cleanups.push(() => this.#peer.off(event, listener))
    }
    this.#cleanups.push(
      this.#peer.know('nanite:*', (agent, value, key) => {
        this.#notifyAll((subscriber) => subscriber.published(agent, key, value))
      }),
    )
    on('delete', (subscriber, agent, key) => subscriber.retracted(agent, key))
    on('peer:start', (subscriber, name) => subscriber.alive(name))
    on('peer:stop', (subscriber, name, reason) => subscriber.dead(name, reason))
    on('peer:forgotten', (subscriber, name) => subscriber.forgotten(name))
    on('start', (subscriber) => subscriber.started())
    on('stop', (subscriber) => subscriber.stopped())
  }

  /** Iterates over a copy, because a handler may add or remove subscribers. */
  #notifyAll(call: (subscriber: AnnouncementHandlers) => void): void {
    for (const subscriber of Array.from(this.#subscribers)) call(subscriber)
  }
}
