import type { Clock } from '../../common/time/clock.js'
import type { PeerObserver, PeerPort } from '../port.js'
import type { ShutdownHooks } from './hooks.js'

/**
 * How long shutdown waits for the first request on an accepted connection. Browsers open connections that they never
 * use.
 */
const firstRequestTimeoutMs = 1_000

/**
 * Decides when a shutdown closes the TCP port. Closing it early matters for a proxy without health checks,
 * which keeps sending requests until its connections are refused. Such a proxy also retries a POST elsewhere only after
 * a refused connection.
 *
 * Other peers and health checks use the port too, so the port stays open until a client request arrives, all work has
 * finished or the grace period ends. If no client has ever connected, it isn't closed early.
 */
export class PortCloser implements ShutdownHooks, PeerObserver {
  readonly #peerPort: PeerPort
  readonly #clock: Clock
  #hasClients = false
  /** When the TCP port was closed. It is undefined while the port is open, and Infinity while it is closing. */
  #closedAt: number | undefined

  static of(port: PeerPort): PortCloser {
    return port.getOrCreate(PortCloser, () => new PortCloser(port))
  }

  private constructor(port: PeerPort) {
    this.#peerPort = port
    this.#clock = port.clock
    port.shutdown.add(this)
    port.observe(this)
  }

  /** Whether shutdown should still wait for connections that haven't sent a request yet. */
  get awaitsFirstRequests(): boolean {
    return this.#closedAt !== undefined && this.#clock.now() < this.#closedAt + firstRequestTimeoutMs
  }

  /** Records that a client has connected, which suggests that more will follow. */
  onConnection(): void {
    this.#hasClients = true
  }

  /** Called for each request that shutdown would wait for. Closes the port if the grace period has started. */
  onRequest(): void {
    this.onConnection()
    const { isStoppingLayers, phase } = this.#peerPort.shutdown
    if (isStoppingLayers || phase === 'finish') this.#close()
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
    if (!this.#hasClients || this.#closedAt !== undefined || !this.#peerPort.isRunning) return
    this.#closedAt = Infinity
    void this.#peerPort.stopListening().then(() => {
      if (this.#closedAt === Infinity) this.#closedAt = this.#clock.now()
    })
  }
}
