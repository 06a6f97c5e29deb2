import type { Clock } from '../../common/time/clock.js'
import type { PeerObserver, PeerPort } from '../port.js'
import type { ShutdownHooks } from './hooks.js'

/** How long a stop waits for the first request on an accepted connection. Browsers open some that they never use. */
const firstRequestTimeoutMs = 1_000

/**
 * Decides when a stop with `grace` closes the TCP port. A proxy without health checks sends requests until its
 * connections are refused, and only a refusal lets it send a POST elsewhere.
 *
 * Peers and health checks use the port too. So it stays open until a request arrives, or the work has ended.
 */
export class PortCloser implements ShutdownHooks, PeerObserver {
  readonly #port: PeerPort
  readonly #clock: Clock
  #hasClients = false
  /** Undefined while the port is open; Infinity while it closes. */
  #closedAt: number | undefined

  static of(port: PeerPort): PortCloser {
    return port.getOrCreate(PortCloser, () => new PortCloser(port))
  }

  private constructor(port: PeerPort) {
    this.#port = port
    this.#clock = port.clock
    port.shutdown.add(this)
    port.observe(this)
  }

  /** Whether a connection without a request still holds up the stop. */
  get awaitsFirstRequests(): boolean {
    return this.#closedAt !== undefined && this.#clock.now() < this.#closedAt + firstRequestTimeoutMs
  }

  /** A client has connected, so more may come. */
  onConnection(): void {
    this.#hasClients = true
  }

  /** A request has arrived that the stop would wait for. */
  onRequest(): void {
    this.onConnection()
    if (this.#port.shutdown.isFinishing) this.#close()
  }

  started(): void {
    this.#hasClients = false
    this.#closedAt = undefined
  }

  isBusy(): boolean {
    return this.#closedAt === Infinity
  }

  onAllIdle(): void {
    this.#close()
  }

  abortWork(): void {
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
