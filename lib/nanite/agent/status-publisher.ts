import { createDebug } from '../../common/debug.js'
import type { PeerPort } from '../../peer/port.js'
import type { Telepathine } from '../../telepathine.js'
import { loadAverage } from '../../work/routing/load.js'
import type { AgentAdvertisement } from '../mapper/agent-registry.js'
import { agentKey, Announcements, statusKey } from './announcements.js'

const log = createDebug('telepathine:nanite')

/** While the peer is running, publishes an agent's routes whenever they change, and its status on every ping. */
export class StatusPublisher {
  readonly #peer: Telepathine
  readonly #port: PeerPort
  readonly #announcements: Announcements
  readonly #getAdvertisement: () => AgentAdvertisement
  readonly #getStatusProc: () => (() => unknown) | undefined
  readonly #onStart = (): void => this.#startPinging()
  readonly #onStop = (): void => this.#stopPinging()
  #cancelPing: (() => void) | undefined
  /** Whether the agent's current routes and tags have been published. */
  #isAdvertised = false

  /** @param status returns the status function, or undefined to use the machine's load average */
  constructor(
    peer: Telepathine,
    port: PeerPort,
    advert: () => AgentAdvertisement,
    status: () => (() => unknown) | undefined,
  ) {
    this.#peer = peer
    this.#port = port
    this.#announcements = Announcements.of(peer)
    this.#getAdvertisement = advert
    this.#getStatusProc = status
    peer.on('start', this.#onStart)
    peer.on('stop', this.#onStop)
    if (port.isRunning) this.#startPinging()
  }

  /** Republishes the agent's routes and tags after they have changed. */
  advertise(): void {
    this.#isAdvertised = false
    if (this.#cancelPing !== undefined) this.#publishAdvertisement()
  }

  /** Publishes the status now, and restarts the interval. */
  ping(): void {
    if (this.#cancelPing !== undefined) this.#ping()
  }

  /** Stops publishing, and removes the published keys. */
  stop(): void {
    this.#peer.off('start', this.#onStart)
    this.#peer.off('stop', this.#onStop)
    this.#stopPinging()
    this.#removePublishedKeys()
  }

  #startPinging(): void {
    if (this.#cancelPing !== undefined) return
    this.#isAdvertised = false
    this.#ping()
  }

  #stopPinging(): void {
    this.#cancelPing?.()
    this.#cancelPing = undefined
  }

  #removePublishedKeys(): void {
    try {
      this.#announcements.retract(agentKey)
      this.#announcements.retract(statusKey)
    } catch (error) {
      log('%O', error)
      // A stopped peer rejects deletions, so retry when it restarts. Otherwise, it would republish these keys.
      this.#peer.once('start', () => this.#removePublishedKeys())
    }
  }

  #ping(): void {
    this.#cancelPing?.()
    this.#cancelPing = this.#port.clock.after(this.#getAdvertisement().pingMs, () => this.#ping())
    this.#publishAdvertisement()
    void this.#publishStatus()
  }

  #publishAdvertisement(): void {
    if (!this.#isAdvertised) this.#isAdvertised = this.#tryPublish(agentKey, this.#getAdvertisement())
  }

  async #publishStatus(): Promise<void> {
    let status: unknown
    try {
      const proc = this.#getStatusProc()
      status = proc === undefined ? this.#readLoadAverage() : await proc()
    } catch (error) {
      log('status: %O', error)
    }
    // The publisher may have stopped in the meantime.
    if (this.#cancelPing !== undefined) this.#tryPublish(statusKey, status)
  }

  #readLoadAverage(): number {
    return this.#port.isReal ? loadAverage() : 0
  }

  /** Publishes a value. Returns false if that isn't possible right now, in which case the next ping retries it. */
  #tryPublish(key: string, value: unknown): boolean {
    try {
      this.#announcements.publish(key, value)
      return true
    } catch (error) {
      log('%s: %O', key, error)
      return false
    }
  }
}
