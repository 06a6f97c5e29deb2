import type { PeerPort } from '../peer/port.js'
import type { Missing } from '../work/index.js'

/** How long jobs wait for a servent that is still joining the cluster. */
const joinTimeoutMs = 2_000
const pollIntervalMs = 5

interface WaitingJob {
  readonly until: number
  resolve(missing: readonly Missing[]): void
}

/** Delays jobs after `listen` and `connect`, until the servent has discovered the nodes that its seeds know. */
export class JoinGate {
  readonly #port: PeerPort
  readonly #isDiscovering: () => boolean
  /**
   * Seed addresses that haven't responded yet. The set is cleared when any new peer appears, because a peer's name can
   * differ from the address used to reach it.
   */
  readonly #unresponsiveSeeds = new Set<string>()
  readonly #waitingJobs = new Set<WaitingJob>()
  #deadline = -Infinity
  #cancelCheck: (() => void) | undefined

  /** @param isDiscovering returns whether any live peer has published a servent ID, but hasn't been discovered yet */
  constructor(port: PeerPort, isDiscovering: () => boolean) {
    this.#port = port
    this.#isDiscovering = isDiscovering
  }

  /** Whether the servent is still joining the cluster, so that new jobs must wait. */
  get isActive(): boolean {
    if (this.#port.clock.now() >= this.#deadline) return false
    return this.#unresponsiveSeeds.size > 0 || !this.#port.hasJoined || this.#isDiscovering()
  }

  /**
   * The seeds that haven't responded. If a job runs only on this node, they are reported as missing from its results.
   */
  get unresponsiveSeeds(): readonly Missing[] {
    return [...this.#unresponsiveSeeds].map((peer) => ({ peer, reason: 'ERR_TIMEOUT' }))
  }

  /** Starts waiting for the servent to join. `addresses` are the seeds that don't match any live peer. */
  start(addresses: readonly string[]): void {
    for (const address of addresses) this.#unresponsiveSeeds.add(address)
    this.#deadline = this.#port.clock.now() + joinTimeoutMs
  }

  /** Records that the seeds have responded. Call this when any peer becomes alive. */
  markSeedsResponded(): void {
    this.#unresponsiveSeeds.clear()
  }

  /** Waits up to `ms` for the servent to join, and resolves to the seeds that haven't responded. */
  wait(ms: number): Promise<readonly Missing[]> {
    return new Promise((resolve) => {
      this.#waitingJobs.add({ until: this.#port.clock.now() + ms, resolve })
      this.#scheduleCheck()
    })
  }

  /** Releases all waiting jobs. */
  stop(): void {
    this.#deadline = -Infinity
    this.#cancelCheck?.()
    this.#releaseReadyJobs()
  }

  #scheduleCheck(): void {
    this.#cancelCheck ??= this.#port.clock.after(pollIntervalMs, () => this.#releaseReadyJobs())
  }

  #releaseReadyJobs(): void {
    this.#cancelCheck = undefined
    const { isActive, unresponsiveSeeds } = this
    const now = this.#port.clock.now()
    for (const job of this.#waitingJobs) {
      if (isActive && now < job.until) continue
      this.#waitingJobs.delete(job)
      job.resolve(unresponsiveSeeds)
    }
    if (this.#waitingJobs.size > 0) this.#scheduleCheck()
  }
}
