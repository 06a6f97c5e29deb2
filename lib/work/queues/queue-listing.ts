import type { PeerPort } from '../../peer/port.js'
import type { EnginePeerRegistry } from '../../queue/engine.js'

const retryDelayMs = 1_000

/**
 * Registers a running peer in the list of peers that is stored in its queue, so that other processes can find it with
 * `queue.peers()`.
 */
export class QueueListing {
  readonly #port: PeerPort
  readonly #directory: EnginePeerRegistry
  readonly #unobserve: () => void
  /** Incremented on each shutdown, so that a registration that completes after the shutdown is ignored. */
  #stopCount = 0
  #cancelTimer: (() => void) | undefined

  constructor(port: PeerPort, directory: EnginePeerRegistry) {
    this.#port = port
    this.#directory = directory
    this.#unobserve = port.observe({ started: () => void this.#announce(), stopping: () => this.#stop() })
  }

  end(): void {
    this.#unobserve()
    this.#stop()
  }

  #stop(): void {
    this.#stopCount++
    this.#cancelTimer?.()
  }

  /**
   * Registers this peer and then refreshes its seeds. If two peers start at the same time, at least one of them
   * therefore sees the other.
   */
  async #announce(): Promise<void> {
    const stopCount = this.#stopCount
    const isListed = await this.#directory.announce(this.#port.name).then(
      () => true,
      // Ignore the error, because `QueueHealth` reports queue failures.
      () => false,
    )
    if (stopCount !== this.#stopCount) return
    if (isListed) this.#port.refreshSeeds()
    else this.#cancelTimer = this.#port.clock.after(retryDelayMs, () => void this.#announce())
  }
}
