import { newProcessId } from './holders.js'
import { type LeaseKeeper, type LeaseState, renewIntervalMs } from './lease-keeper.js'
import { realClock } from './timers.js'
import { quotedSchemaName } from './wire.js'

const createSharedInteger = (): BigInt64Array => new BigInt64Array(new SharedArrayBuffer(8))

export function createLeaseState(queueName: string): LeaseState {
  return {
    schema: quotedSchemaName(queueName),
    process: newProcessId(),
    peers: new Set(),
    get now() {
      return realClock.now()
    },
    term: createSharedInteger(),
    validUntil: createSharedInteger(),
    reconciledAt: createSharedInteger(),
    spare: createSharedInteger(),
  }
}

/** The engine's view of this process's lease, which a {@link LeaseKeeper} renews. */
export class ProcessLease {
  /** Called when the lease is about to expire, or may have expired while the event loop was blocked. */
  onExpiring: (() => void) | undefined
  readonly state: LeaseState
  readonly keeper: LeaseKeeper
  #lastTerm: bigint | undefined
  #hasExpiryTimer = false

  constructor(state: LeaseState, keeper: LeaseKeeper) {
    this.state = state
    this.keeper = keeper
  }

  /**
   * Returns an ID for the current period during which the lease has been held without interruption. If two calls return
   * the same ID, the lease was held the whole time between them. Returns undefined while the lease may have expired.
   * Once an ID has been returned, the end of its period is reported to `onExpiring`.
   */
  checkTerm(): bigint | undefined {
    const leftMs = Number(Atomics.load(this.state.validUntil, 0)) - realClock.now()
    const [last, term] = [this.#lastTerm, leftMs > 0 ? Atomics.load(this.state.term, 0) : undefined]
    this.#lastTerm = term
    if (last !== undefined && last !== term) this.onExpiring?.()
    if (term !== undefined && !this.#hasExpiryTimer) {
      this.#hasExpiryTimer = true
      // Timers stop while the machine is suspended, so don't wait for the whole remaining time.
      realClock.after(Math.min(leftMs, renewIntervalMs), () => {
        this.#hasExpiryTimer = false
        this.checkTerm()
      })
    }
    return term
  }

  recordReconciliation(): void {
    Atomics.store(this.state.reconciledAt, 0, BigInt(Math.floor(realClock.now())))
  }

  /** Renews the lease, and resolves once the database has stored it with all peer names. */
  renew(): Promise<void> {
    return this.keeper.renew([...this.state.peers], realClock.now())
  }
}
