import type { PeerPort } from '../peer/port.js'
import type { Missing } from '../work/index.js'

/** How long jobs wait for a servent that is still joining others. */
const joinTimeoutMs = 2_000
const pollIntervalMs = 5

interface WaitingJob {
  readonly until: number
  resolve(missing: readonly Missing[]): void
}

/** Holds jobs back after `listen` and `connect`, until the servent knows the nodes behind its seeds. */
export class JoinGate {
  readonly #port: PeerPort
  readonly #isDiscovering: () => boolean
  /**
   * Addresses from which no answer is known. A peer can have another name than its address, so any new peer counts as
   * the answer.
   */
  readonly #unresponsiveSeeds = new Set<string>()
  readonly #jobs = new Set<WaitingJob>()
  #deadline = -Infinity
  #cancelCheck: (() => void) | undefined

  /** @param isDiscovering whether a live peer has published its id, and its service is still unknown */
  constructor(port: PeerPort, isDiscovering: () => boolean) {
    this.#port = port
    this.#isDiscovering = isDiscovering
  }

  /** Whether a job has to wait. */
  get isActive(): boolean {
    if (this.#port.clock.now() >= this.#deadline) return false
    return this.#unresponsiveSeeds.size > 0 || !this.#port.hasJoined || this.#isDiscovering()
  }

  /** The addresses that have not answered, for a job that runs alone. */
  get unresponsiveSeeds(): readonly Missing[] {
    return [...this.#unresponsiveSeeds].map((peer) => ({ peer, reason: 'ERR_TIMEOUT' }))
  }

  /** The servent begins to join. `addresses` belong to no live peer. */
  start(addresses: readonly string[]): void {
    for (const address of addresses) this.#unresponsiveSeeds.add(address)
    this.#deadline = this.#port.clock.now() + joinTimeoutMs
  }

  /** A peer has become alive. */
  markResponded(): void {
    this.#unresponsiveSeeds.clear()
  }

  /** Resolves when the servent has joined, after `ms` at most, with the addresses that have not answered. */
  wait(ms: number): Promise<readonly Missing[]> {
    return new Promise((resolve) => {
      this.#jobs.add({ until: this.#port.clock.now() + ms, resolve })
      this.#checkLater()
    })
  }

  /** Lets all jobs go on. */
  stop(): void {
    this.#deadline = -Infinity
    this.#cancelCheck?.()
    this.#check()
  }

  #checkLater(): void {
    this.#cancelCheck ??= this.#port.clock.after(pollIntervalMs, () => this.#check())
  }

  #check(): void {
    this.#cancelCheck = undefined
    const { isActive, unresponsiveSeeds } = this
    const now = this.#port.clock.now()
    for (const job of this.#jobs) {
      if (isActive && now < job.until) continue
      this.#jobs.delete(job)
      job.resolve(unresponsiveSeeds)
    }
    if (this.#jobs.size > 0) this.#checkLater()
  }
}
