import { PeerLink } from './link.js'
import type { SocketLimits } from '../limits.js'
import type { Traffic } from '../transport.js'

/** The links of a connection pool, by peer name and by alias. */
export class LinkTable {
  readonly #limits: SocketLimits
  readonly #traffic: Traffic
  /** The links by peer name or, until the peer's hello message arrives, by the dialed address. */
  readonly #links = new Map<string, PeerLink>()
  /** Maps a peer's other addresses to its link. An alias is removed along with the link. */
  readonly #aliases = new Map<string, PeerLink>()

  constructor(limits: SocketLimits, traffic: Traffic) {
    this.#limits = limits
    this.#traffic = traffic
  }

  find(to: string): PeerLink | undefined {
    return this.#links.get(to) ?? this.#aliases.get(to)
  }

  /** Returns the link with exactly this name; creates it if necessary. */
  getOrCreate(name: string): PeerLink {
    let link = this.#links.get(name)
    if (link === undefined) this.#links.set(name, (link = new PeerLink(name, this.#limits, this.#traffic)))
    return link
  }

  all(): IterableIterator<PeerLink> {
    return this.#links.values()
  }

  /**
   * Merges a dialed address's link into the link of the peer that responded there, and keeps the address as an alias.
   */
  merge(dialedLink: PeerLink, link: PeerLink): void {
    dialedLink.queue.moveTo(link.queue)
    this.remove(dialedLink)
    link.aliases.push(dialedLink.name)
    this.#aliases.set(dialedLink.name, link)
  }

  /** Removes a link, drops its frames and closes its connections. */
  remove(link: PeerLink): void {
    clearTimeout(link.retryTimer)
    link.retryTimer = undefined
    link.discardFrames()
    this.#links.delete(link.name)
    for (const alias of link.aliases) this.#aliases.delete(alias)
    for (const connection of [link.dialingConnection, link.connection]) {
      if (connection === undefined) continue
      connection.link = undefined
      connection.destroy()
    }
  }
}
