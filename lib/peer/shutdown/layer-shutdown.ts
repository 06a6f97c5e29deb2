import { outsideRequest } from '../../common/async/context.js'
import { TimeLimit } from '../../common/async/time-limit.js'
import { settledWithin } from '../../common/async/wait.js'
import { awaited, type Clock } from '../../common/time/clock.js'
import { pollUntilIdle, admissionCutoffMs, type PendingShutdown, type ShutdownRegistry } from './hooks.js'

/** What a layer does when the program stops it, and not its peer. */
export interface LayerShutdownHooks {
  /** Whether the layer has unfinished work. Work of other layers must not count: it may be waiting for this stop. */
  hasWork(): boolean
  /** Whether the stop of a layer below is waiting for that work. */
  isAwaitedByLowerLayer?(): boolean
  /** An earlier stop waits for the work: takes none from other peers or the queue, but serves its own process. */
  stopAcceptingRemoteWork?(): void
  /** A named grace is about to end: refuses the outside work that `retire` has still let in. */
  rejectAllRemoteWork?(): void
  /** Refuses all work, gives the rest {@link OwnStop.graceMs} to finish, and closes the layer. */
  finishAndClose(): Promise<void>
  /** A named grace has ended during `run`: aborts the work, so that `run` goes on. May be called again. */
  abortWork?(): void
}

/**
 * The stop of one layer, and the rules for stops that overlap:
 *
 * - A named grace is an upper bound from its call, and the earliest end wins.
 * - A stop that names no grace shortens none.
 * - During the grace of its peer, a busy layer still serves its own process.
 */
export class LayerShutdown implements PendingShutdown {
  readonly #clock: Clock
  readonly #registry: ShutdownRegistry
  readonly #hooks: LayerShutdownHooks
  readonly #explicitGrace: TimeLimit
  #defaultGraceMs = Infinity
  #isClosing = false
  #stopped: Promise<void> | undefined

  constructor(
    { clock, shutdown }: { readonly clock: Clock; readonly shutdown: ShutdownRegistry },
    hooks: LayerShutdownHooks,
  ) {
    this.#clock = clock
    this.#registry = shutdown
    this.#hooks = hooks
    this.#explicitGrace = new TimeLimit(clock)
  }

  /** The promise of {@link stop}, once that was called. */
  get stopped(): Promise<void> | undefined {
    return this.#stopped
  }

  /** The time for the next wait. All waits share a named grace, but each has a whole default. */
  get graceMs(): number {
    return Math.min(this.#defaultGraceMs, this.#explicitGrace.leftMs)
  }

  /** Whether the grace was passed to this stop or to the peer's, rather than being a default. */
  get hasExplicitGrace(): boolean {
    return this.#defaultGraceMs === Infinity
  }

  hasWork(): boolean {
    return this.#hooks.hasWork()
  }

  /**
   * Begins the stop, or joins it.
   *
   * @param namedMs the grace that the caller has named
   */
  stop(explicitGraceMs: number | undefined, defaultGraceMs = 0): Promise<void> {
    this.#explicitGrace.shorten(explicitGraceMs ?? Infinity)
    if (this.#stopped !== undefined) return this.#stopped
    if (explicitGraceMs === undefined && !this.#registry.hasGrace) this.#defaultGraceMs = defaultGraceMs
    this.#stopped = this.#stop()
    if (this.graceMs > 0) this.#registry.track(this, this.#stopped)
    return this.#stopped
  }

  rejectAllRemoteWork(): void {
    this.#hooks.rejectAllRemoteWork?.()
  }

  /** Ends the grace now, also that of a stop that is yet to begin. */
  abort(): void {
    this.#explicitGrace.shorten(0)
    if (this.#isClosing) outsideRequest(() => this.#hooks.abortWork?.())
  }

  /** Resolves when all promises have settled, or the grace is over. */
  async wait(promises: readonly Promise<unknown>[]): Promise<void> {
    if (promises.length > 0)
      await settledWithin(this.#clock, this.#defaultGraceMs, [this.#explicitGrace.wait(promises)])
  }

  async #stop(): Promise<void> {
    const hooks = this.#hooks
    const isWaitOver = (): boolean =>
      this.#explicitGrace.isOver || !(this.#registry.hasGrace || hooks.isAwaitedByLowerLayer?.() === true)
    const cancelRejecting = this.#explicitGrace.onEnd(() => this.rejectAllRemoteWork(), -admissionCutoffMs)
    if (!isWaitOver() && hooks.hasWork()) {
      hooks.stopAcceptingRemoteWork?.()
      await awaited(
        this.#clock,
        this.#explicitGrace.wait([pollUntilIdle(this.#clock, () => hooks.hasWork(), isWaitOver)]),
      )
    }
    const cancel = this.#explicitGrace.onEnd(() => this.abort())
    this.#isClosing = true
    try {
      await hooks.finishAndClose()
    } finally {
      this.#isClosing = false
      this.#explicitGrace.shorten(0)
      cancelRejecting()
      cancel()
    }
  }
}

/** The grace that a repeated stop names. Invalid options name none: released programs may pass anything there. */
export function graceOfRepeatedStop(options: { readonly grace?: unknown } | undefined): number | undefined {
  const grace = options?.grace
  return typeof grace === 'number' && grace >= 0 ? grace : undefined
}
