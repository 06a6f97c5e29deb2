import type { PeerPort } from '../../peer/port.js'

/** Longest unbroken silence of a peer that calls wait for. */
export const maxSilenceMs = 300_000
/** Longest silence of a peer without known calls. A blocked peer may have results to read, or a call to send. */
const maxIdleSilenceMs = 60_000
/** Interval of the checks. It grows, as each check leaves a connection in the accept queue of a blocked process. */
const minCheckIntervalMs = 1_000
const maxCheckIntervalMs = 5_000
/** How long frames wait for the membership to list their sender as alive, and how many frames may wait. */
const maxFrameHoldMs = 250
const maxHeldFrames = 256

export interface MonitorHandlers {
  /** Sends the peer a frame, and dials if need be. Its machine shows that it is there by acknowledging the bytes. */
  ping(): void
  hasCalls(): boolean
  /** The process has ended, its machine is out of reach, or the silence has lasted too long. */
  lost(): void
}

/**
 * Watches a peer that is declared dead, or that answers no new connection. A process that computes sends neither
 * heartbeats nor a hello, but its machine still accepts connections for it.
 */
export class UnresponsivePeerMonitor {
  readonly #port: PeerPort
  readonly #peer: string
  readonly #handlers: MonitorHandlers
  /** The sum of the pauses, so that a stall of this process does not count. */
  #silentMs = 0
  #isOver = false
  #cancelCheck: () => void
  readonly #held: (() => void)[] = []
  #cancelRelease: (() => void) | undefined

  constructor(port: PeerPort, peer: string, handlers: MonitorHandlers) {
    this.#port = port
    this.#peer = peer
    this.#handlers = handlers
    this.#cancelCheck = port.clock.soon(() => void this.#check())
  }

  /**
   * A frame has broken the silence. `take` waits for the heartbeat that follows it. Otherwise a program would get its
   * result, call again, and find no worker.
   */
  holdFrame(deliver: () => void): void {
    this.#silentMs = 0
    this.#cancelRelease ??= this.#port.clock.after(maxFrameHoldMs, () => this.releaseFrames())
    if (this.#held.push(deliver) >= maxHeldFrames) this.releaseFrames()
  }

  /** Takes the frames that wait. */
  releaseFrames(): void {
    this.#cancelRelease?.()
    this.#cancelRelease = undefined
    for (const deliver of this.#held.splice(0)) deliver()
  }

  end(): void {
    this.#isOver = true
    this.#cancelCheck()
    this.releaseFrames()
  }

  async #check(): Promise<void> {
    const handlers = this.#handlers
    const remainingMs = (handlers.hasCalls() ? maxSilenceMs : maxIdleSilenceMs) - this.#silentMs
    if (remainingMs <= 0) return handlers.lost()
    handlers.ping()
    const { clock } = this.#port
    const startedAt = clock.now()
    const mayRun = await this.#port.mayRun(this.#peer)
    if (this.#isOver) return
    if (!mayRun) return handlers.lost()
    const intervalMs = Math.min(Math.max(minCheckIntervalMs, this.#silentMs / 4), maxCheckIntervalMs, remainingMs)
    // A check can hold its connection for seconds, which are part of the pause.
    const checkMs = Math.min(clock.now() - startedAt, maxCheckIntervalMs)
    this.#silentMs += Math.max(intervalMs, checkMs)
    this.#cancelCheck = clock.after(Math.max(0, intervalMs - checkMs), () => void this.#check())
  }
}
