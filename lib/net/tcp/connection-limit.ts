import { isLoopback } from '../address/address.js'
import type { SocketLimits } from '../limits.js'

/** Permission for one incoming connection; counts against the limits until it is released. */
export interface ConnectionPermit {
  /** The peer has sent its hello: the connection can no longer be evicted. */
  markIdentified(): void
  /** The connection is closed. Further calls do nothing. */
  release(): void
}

/**
 * Limits incoming connections, in total and per remote host.
 *
 * Connections without a hello have a limit of their own, and the newest evicts the oldest. If new ones were refused
 * instead, a few hundred silent connections could lock every peer out.
 */
export class ConnectionLimit {
  readonly #limits: SocketLimits
  readonly #hosts = new Map<string, number>()
  /** Connections without a hello, oldest first, each with its `evict`. */
  readonly #unidentified = new Map<ConnectionPermit, () => void>()
  #total = 0

  constructor(limits: SocketLimits) {
    this.#limits = limits
  }

  /** Returns a permit, or the reason for a refusal. `evict` is called if a newer connection takes the place. */
  acquire(host: string, evict: () => void): ConnectionPermit | string {
    const { maxInbound, maxInboundPerHost, maxUnidentified } = this.#limits
    const fromHost = this.#hosts.get(host) ?? 0
    if (fromHost >= maxInboundPerHost && !isLoopback(host)) {
      return `more than ${maxInboundPerHost} connections from ${host}`
    }
    if (this.#unidentified.size >= maxUnidentified) this.#evictOldest()
    if (this.#total >= maxInbound) return `more than ${maxInbound} connections`
    this.#total++
    this.#hosts.set(host, fromHost + 1)
    let isHeld = true
    const permit: ConnectionPermit = {
      markIdentified: () => this.#unidentified.delete(permit),
      release: () => {
        if (!isHeld) return
        isHeld = false
        this.#unidentified.delete(permit)
        this.#release(host)
      },
    }
    this.#unidentified.set(permit, evict)
    return permit
  }

  #evictOldest(): void {
    for (const [permit, evict] of this.#unidentified) {
      permit.release()
      return evict()
    }
  }

  #release(host: string): void {
    const fromHost = this.#hosts.get(host) ?? 1
    this.#total--
    if (fromHost > 1) this.#hosts.set(host, fromHost - 1)
    else this.#hosts.delete(host)
  }
}
