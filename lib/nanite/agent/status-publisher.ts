import { createDebug } from '../../common/debug.js'
import type { PeerPort } from '../../peer/port.js'
import type { Telepathine } from '../../telepathine.js'
import { loadAverage } from '../../work/routing/load.js'
import type { AgentAdvert } from '../mapper/agent-registry.js'
import { agentKey, Announcements, statusKey } from './announcements.js'

const log = createDebug('telepathine:nanite')

/** Publishes the routes of an agent after each change, and its status with every ping, while the peer runs. */
export class StatusPublisher {
  readonly #peer: Telepathine
  readonly #port: PeerPort
  readonly #announcements: Announcements
  readonly #getAdvert: () => AgentAdvert
  readonly #getStatusProc: () => (() => unknown) | undefined
  readonly #onStart = (): void => this.#start()
  readonly #onStop = (): void => this.#stopPinging()
  #cancelPing: (() => void) | undefined
  /** Whether the current advert is published. */
  #isAdvertised = false

  /** @param status returns the function for the status; undefined for the load average of the machine */
  constructor(peer: Telepathine, port: PeerPort, advert: () => AgentAdvert, status: () => (() => unknown) | undefined) {
    this.#peer = peer
    this.#port = port
    this.#announcements = Announcements.of(peer)
    this.#getAdvert = advert
    this.#getStatusProc = status
    peer.on('start', this.#onStart)
    peer.on('stop', this.#onStop)
    if (port.isRunning) this.#start()
  }

  /** Publishes the advert after a change. */
  advertise(): void {
    this.#isAdvertised = false
    if (this.#cancelPing !== undefined) this.#publishAdvert()
  }

  /** Publishes the status now, and restarts the interval. */
  ping(): void {
    if (this.#cancelPing !== undefined) this.#ping()
  }

  /** Stops, and removes what was published. */
  stop(): void {
    this.#peer.off('start', this.#onStart)
    this.#peer.off('stop', this.#onStop)
    this.#stopPinging()
    this.#retract()
  }

  #start(): void {
    if (this.#cancelPing !== undefined) return
    this.#isAdvertised = false
    this.#ping()
  }

  #stopPinging(): void {
    this.#cancelPing?.()
    this.#cancelPing = undefined
  }

  #retract(): void {
    try {
      this.#announcements.retract(agentKey)
      this.#announcements.retract(statusKey)
    } catch (error) {
      log('%O', error)
      // A stopped peer refuses deletions, and would publish its keys again after the next start.
      this.#peer.once('start', () => this.#retract())
    }
  }

  #ping(): void {
    this.#cancelPing?.()
    this.#cancelPing = this.#port.clock.after(this.#getAdvert().pingMs, () => this.#ping())
    this.#publishAdvert()
    void this.#publishStatus()
  }

  #publishAdvert(): void {
    if (!this.#isAdvertised) this.#isAdvertised = this.#publish(agentKey, this.#getAdvert())
  }

  async #publishStatus(): Promise<void> {
    let status: unknown
    try {
      const proc = this.#getStatusProc()
      status = proc === undefined ? this.#readLoadAverage() : await proc()
    } catch (error) {
      log('status: %O', error)
    }
    // The publisher may have stopped meanwhile.
    if (this.#cancelPing !== undefined) this.#publish(statusKey, status)
  }

  #readLoadAverage(): number {
    return this.#port.isReal ? loadAverage() : 0
  }

  /** Returns false if the value cannot be published now. The next ping tries again. */
  #publish(key: string, value: unknown): boolean {
    try {
      this.#announcements.publish(key, value)
      return true
    } catch (error) {
      log('%s: %O', key, error)
      return false
    }
  }
}
