import { isLoopback } from '../address/address.js'
import type { SocketLimits } from '../limits.js'

/** A permit for one incoming connection. It counts toward the limits until it is released. */
export interface ConnectionPermit {
  /** Records that the peer has sent its hello message, after which the connection can't be evicted. */
  markIdentified(): void
  /** Releases the permit when the connection closes. Repeated calls do nothing. */
  release(): void
}

/**
 * Limits incoming connections, in total and per remote host.
 *
 * Connections that haven't sent a hello message have a separate limit, at which a new one evicts the oldest. If new
 * ones were rejected instead, a few hundred silent connections could lock out every peer.
 */
export class ConnectionLimit {
  readonly #limits: SocketLimits
  readonly #countByHost = new Map<string, number>()
  /** The connections that haven't sent a hello message yet, oldest first, each with the callback that evicts it. */
  readonly #awaitingHello = new Map<ConnectionPermit, () => void>()
  #total = 0

  constructor(limits: SocketLimits) {
    this.#limits = limits
  }

  /**
   * Returns a permit, or the reason for rejecting the connection. `evict` is called if a newer connection displaces it.
   */
  acquire(host: string, evict: () => void): ConnectionPermit | string {
    const { maxInbound, maxInboundPerHost, maxUnidentified } = this.#limits
    const fromHost = this.#countByHost.get(host) ?? 0
    if (fromHost >= maxInboundPerHost && !isLoopback(host)) {
      return `more than ${maxInboundPerHost} connections from ${host}`
    }
    if (this.#awaitingHello.size >= maxUnidentified) this.#evictOldest()
    if (this.#total >= maxInbound) return `more than ${maxInbound} connections`
    this.#total++
    this.#countByHost.set(host, fromHost + 1)
    let isHeld = true
    const permit: ConnectionPermit = {
      markIdentified: () => this.#awaitingHello.delete(permit),
      release: () => {
        if (!isHeld) return
        isHeld = false
        this.#awaitingHello.delete(permit)
        this.#release(host)
      },
    }
    this.#awaitingHello.set(permit, evict)
    return permit
  }

  #evictOldest(): void {
    for (const [permit, evict] of this.#awaitingHello) {
      permit.release()
      return evict()
    }
  }

  #release(host: string): void {
    const fromHost = this.#countByHost.get(host) ?? 1
    this.#total--
    if (fromHost > 1) this.#countByHost.set(host, fromHost - 1)
    else this.#countByHost.delete(host)
  }
}
