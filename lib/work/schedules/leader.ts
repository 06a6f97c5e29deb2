import { outsideRequest } from '../../common/async/context.js'
import { createDebug } from '../../common/debug.js'
import type { Clock } from '../../common/time/clock.js'
import { TelepathineError } from '../../common/errors.js'
import type { LockHold, Locks } from '../../queue/locks.js'
import type { PeerPort } from '../../peer/port.js'
import type { Queue } from '../../queue/queue.js'
import type { QueueIdentity } from '../queues/queue-identity.js'
import { requireCapability } from '../../queue/capabilities.js'
import { sleep } from '../../common/async/wait.js'

const log = createDebug('telepathine:work')

/** The delay after a leader function returns or the engine fails, which gives another peer a chance to take over. */
const retryDelayMs = 1_000

/** The leader elections that this peer has joined. The peer campaigns for leadership whenever it is running. */
export class LeaderElections {
  readonly #port: PeerPort
  readonly #queue: Queue
  readonly #identity: QueueIdentity
  readonly #leaders = new Set<LeaderCandidate>()

  constructor(port: PeerPort, queue: Queue, identity: QueueIdentity) {
    this.#port = port
    this.#queue = queue
    this.#identity = identity
  }

  /**
   * Joins an election. Returns a function that leaves the election and resolves once `act` has finished.
   *
   * @throws TelepathineError `ERR_OPTION` if the engine doesn't support locks
   */
  add(name: string, act: CandidateDeps['act'], failed: CandidateDeps['failed']): () => Promise<void> {
    const { engine, locks } = this.#queue
    requireCapability(engine, 'locks', 'lead')
    const leader = new LeaderCandidate({ name, act, locks, clock: this.#port.clock, failed })
    const withdrawAdvert = this.#identity.addElection(name)
    this.#leaders.add(leader)
    if (this.#port.isRunning) leader.start()
    return () => {
      if (this.#leaders.delete(leader)) withdrawAdvert()
      return leader.stop(`this peer stepped down as leader of ${JSON.stringify(name)}`)
    }
  }

  start(): void {
    for (const leader of this.#leaders) leader.start()
  }

  /** Stops competing for leadership in all elections, until {@link start} is called again. */
  stop(why: string): void {
    for (const leader of this.#leaders) void leader.stop(why)
  }
}

interface CandidateDeps {
  readonly name: string
  readonly act: (hold: LockHold) => unknown
  readonly locks: Locks
  readonly clock: Clock
  /**
   * Called with any error that the leader function (`act`) throws, unless the function's signal has already been
   * aborted.
   */
  readonly failed: (thrown: unknown) => void
}

/** Runs a function while this peer is the leader. Each name has one leader in the cluster at a time. */
class LeaderCandidate {
  readonly #deps: CandidateDeps
  /** Aborts the current campaign. Undefined while no campaign is running. */
  #controller: AbortController | undefined
  #campaignEnded: Promise<void> = Promise.resolve()

  constructor(deps: CandidateDeps) {
    this.#deps = deps
  }

  /** Repeatedly waits for leadership and runs the function, until {@link LeaderCandidate.stop} is called. */
  start(): void {
    if (this.#controller !== undefined) return
    const { signal } = (this.#controller = new AbortController())
    // Wait for the previous campaign, because its leader function might still be running.
    this.#campaignEnded = this.#campaignEnded.then(() => this.#campaign(signal))
  }

  /** Stops campaigning. Resolves once the function has finished and another peer can take over. */
  stop(why: string): Promise<void> {
    this.#controller?.abort(new TelepathineError('ERR_STOPPED', why))
    this.#controller = undefined
    return this.#campaignEnded
  }

  async #campaign(signal: AbortSignal): Promise<void> {
    const { name, locks, clock } = this.#deps
    while (!signal.aborted) {
      try {
        await locks.hold(`lead ${name}`, (hold) => outsideRequest(() => this.#runLeaderFunction(hold)), {
          waitMs: Infinity,
          signal,
        })
      } catch (error) {
        log('%s: %O', name, error)
      }
      if (!signal.aborted) await sleep(clock, retryDelayMs, signal)
    }
  }

  async #runLeaderFunction(hold: LockHold): Promise<void> {
    const { act, failed } = this.#deps
    try {
      await act(hold)
    } catch (error) {
      if (!hold.signal.aborted) failed(error)
    }
  }
}
