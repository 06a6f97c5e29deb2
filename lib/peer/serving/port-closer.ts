import type { Clock } from '../../common/time/clock.js'
import type { PeerObserver, PeerPort } from '../port.js'
import type { StopSteps } from '../stop-registry.js'

/** How long a stop waits for the first request on an accepted connection. Browsers open some that they never use. */
const firstRequestMs = 1_000

/**
 * Decides when a stop with `grace` closes the TCP port. A proxy without health checks sends requests until its
 * connections are refused, and only a refusal lets it send a POST elsewhere.
 *
 * Peers and health checks use the port too. So it stays open until a request arrives, or the work has ended.
 */
export class PortCloser implements StopSteps, PeerObserver {
  readonly #port: PeerPort
  readonly #clock: Clock
  #hasClients = false
  /** Undefined while the port is open; Infinity while it closes. */
  #closedAt: number | undefined

  static of(port: PeerPort): PortCloser {
    return port.own(PortCloser, () => new PortCloser(port))
  }

  private constructor(port: PeerPort) {
    this.#port = port
    this.#clock = port.clock
    port.stops.add(this)
    port.observe(this)
  }

  /** Whether a connection without a request still holds up the stop. */
  get awaitsFirstRequests(): boolean {
    return this.#closedAt !== undefined && this.#clock.now() < this.#closedAt + firstRequestMs
  }

  /** A client has connected, so more may come. */
  connected(): void {
    this.#hasClients = true
  }

  /** A request has arrived that the stop would wait for. */
  requested(): void {
    this.connected()
    if (this.#port.stops.isFinishing) this.#close()
  }

  started(): void {
    this.#hasClients = false
    this.#closedAt = undefined
  }

  isBusy(): boolean {
    return this.#closedAt === Infinity
  }

  idle(): void {
    this.#close()
  }

  abort(): void {
    this.#close()
  }

  #close(): void {
    if (!this.#hasClients || this.#closedAt !== undefined || !this.#port.isRunning) return
    this.#closedAt = Infinity
    void this.#port.stopListening().then(() => {
      if (this.#closedAt === Infinity) this.#closedAt = this.#clock.now()
    })
  }
}
