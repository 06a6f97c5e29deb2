import type { PeerPort } from '../../peer/port.js'
import type { EngineDirectory } from '../../queue/engine.js'

const retryMs = 1_000

/** Lists a running peer in the directory of its queue, where `queue.peers()` of other processes finds it. */
export class QueueListing {
  readonly #port: PeerPort
  readonly #directory: EngineDirectory
  readonly #unobserve: () => void
  /** Rises at each stop, so that a late answer has no effect. */
  #stopCount = 0
  #cancelTimer: (() => void) | undefined

  constructor(port: PeerPort, directory: EngineDirectory) {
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

  /** Each peer looks again after it is listed. Of two that start together, at least one then sees the other. */
  async #announce(): Promise<void> {
    const stopCount = this.#stopCount
    const isListed = await this.#directory.announce(this.#port.name).then(
      () => true,
      // `QueueHealth` reports a queue that fails
      () => false,
    )
    if (stopCount !== this.#stopCount) return
    if (isListed) this.#port.refreshSeeds()
    else this.#cancelTimer = this.#port.clock.after(retryMs, () => void this.#announce())
  }
}
