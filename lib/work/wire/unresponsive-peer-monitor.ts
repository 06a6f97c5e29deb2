import type { PeerPort } from '../../peer/port.js'

/** How long calls keep waiting for a peer that is continuously unresponsive. */
export const maxSilenceMs = 300_000
/**
 * How long to keep the connection to an unresponsive peer that has no known calls in flight. If its event loop is only
 * blocked, it may still have results to read or a call to send.
 */
const maxIdleSilenceMs = 60_000
/**
 * The interval between checks grows from `minCheckIntervalMs` to `maxCheckIntervalMs`. Checks are spaced out because
 * each one opens a connection, which stays in the accept queue of a blocked process.
 */
const minCheckIntervalMs = 1_000
const maxCheckIntervalMs = 5_000
/**
 * Frames from a peer that was declared dead are held back until it is marked as alive again, but for no longer than
 * `maxFrameHoldMs`. At most `maxHeldFrames` frames are held.
 */
const maxFrameHoldMs = 250
const maxHeldFrames = 256

export interface MonitorHandlers {
  /**
   * Sends the peer a frame, connecting first if necessary. If the bytes are acknowledged, the peer's machine is still
   * up.
   */
  ping(): void
  hasCalls(): boolean
  /** Called when the process has exited, its machine is unreachable, or it has been unresponsive for too long. */
  onLost(): void
}

/**
 * Monitors a peer that has been declared dead or doesn't respond on new connections, to find out whether its process is
 * still running. A process whose event loop is blocked sends neither heartbeats nor a handshake, but the operating
 * system still accepts connections on its behalf.
 */
export class UnresponsivePeerMonitor {
  readonly #port: PeerPort
  readonly #peer: string
  readonly #handlers: MonitorHandlers
  /**
   * How long the peer has been unresponsive. This is the sum of the check intervals, so that a stall in this process
   * isn't counted.
   */
  #unresponsiveMs = 0
  #isEnded = false
  #cancelCheck: () => void
  readonly #heldFrames: (() => void)[] = []
  #cancelRelease: (() => void) | undefined

  constructor(port: PeerPort, peer: string, handlers: MonitorHandlers) {
    this.#port = port
    this.#peer = peer
    this.#handlers = handlers
    this.#cancelCheck = port.clock.soon(() => void this.#check())
  }

  /**
   * Holds back a frame from the unresponsive peer until its next heartbeat has marked it as alive. Otherwise, the
   * application could get its result, make another call and find no worker. `deliver` is called earlier if
   * `maxFrameHoldMs` or `maxHeldFrames` is reached, or if the connection opens or closes.
   */
  holdFrame(deliver: () => void): void {
    this.#unresponsiveMs = 0
    this.#cancelRelease ??= this.#port.clock.after(maxFrameHoldMs, () => this.releaseFrames())
    if (this.#heldFrames.push(deliver) >= maxHeldFrames) this.releaseFrames()
  }

  /** Delivers the held frames. */
  releaseFrames(): void {
    this.#cancelRelease?.()
    this.#cancelRelease = undefined
    for (const deliver of this.#heldFrames.splice(0)) deliver()
  }

  end(): void {
    this.#isEnded = true
    this.#cancelCheck()
    this.releaseFrames()
  }

  async #check(): Promise<void> {
    const handlers = this.#handlers
    const remainingMs = (handlers.hasCalls() ? maxSilenceMs : maxIdleSilenceMs) - this.#unresponsiveMs
    if (remainingMs <= 0) return handlers.onLost()
    handlers.ping()
    const { clock } = this.#port
    const startedAt = clock.now()
    const mayRun = await this.#port.mayRun(this.#peer)
    if (this.#isEnded) return
    if (!mayRun) return handlers.onLost()
    const intervalMs = Math.min(Math.max(minCheckIntervalMs, this.#unresponsiveMs / 4), maxCheckIntervalMs, remainingMs)
    // A check can keep its connection open for seconds, and that time counts toward the interval.
    const checkMs = Math.min(clock.now() - startedAt, maxCheckIntervalMs)
    this.#unresponsiveMs += Math.max(intervalMs, checkMs)
    this.#cancelCheck = clock.after(Math.max(0, intervalMs - checkMs), () => void this.#check())
  }
}
