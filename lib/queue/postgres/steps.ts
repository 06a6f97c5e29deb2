import { createDebug } from '../../common/debug.js'
import { systemClock } from '../../common/time/clock.js'
import { factsOf } from '../failures.js'
import type { Database } from './database.js'
import type { Lease } from './lease.js'
import { leaseMs } from './sql/define.js'
import { eventsOf, type StepArguments, type StepEvents } from './wire.js'

const log = createDebug('telepathine:queue')

/** Interval between looks (reconciliation steps); see {@link Steps}. */
export const lookMs = 1_000
/** Retry delay after a failed step, unless a call triggers a step sooner. */
const againMs = 250

/** A component of the engine that does its work in steps. It receives the result of each step. */
export interface StepPart {
  /** Adds its work to a step. Returns the function that receives the step's events. */
  contribute(args: StepArguments, isLook: boolean): (events: StepEvents) => void
  /** The last step has failed, and may have had its effect. After a transient failure, unsent work MUST stay due. */
  failed(error: unknown): void
  /** Whether this part has work for another step. */
  readonly isDue: boolean
}

export interface StepsDeps {
  readonly database: Database
  readonly lease: Lease
  readonly keepMs: number
  /** Called once a second, before a look. */
  readonly tick: () => void
  /** Called after the parts have received the events of a step. */
  readonly stepped: (events: StepEvents) => void
  /** The lease of another process has ended. */
  readonly expired: (process: string) => void
}

/**
 * Runs the steps of this process, one at a time. A step is one statement with all work that has come up since the last
 * one: new jobs, outcomes, wanted jobs, locks. So the cost of a job falls as the load rises.
 *
 * A look is a step that also finds ended leases, and compares what this process holds with the database. It runs once a
 * second and after each failure, so a lost answer or a lost notice only causes a delay. If the process holds very
 * many jobs or locks, each look compares another part of them.
 */
export class Steps {
  readonly parts: StepPart[] = []
  readonly #deps: StepsDeps
  #number = 0
  #running: Promise<void> | undefined
  #isDue = false
  #isLookDue = true
  #isSweepDue = false
  #isClosed = false
  /** When a step last failed, on the monotonic clock. */
  #failedAt = -Infinity
  #cancelTick: (() => void) | undefined
  #cancelLook: (() => void) | undefined

  constructor(deps: StepsDeps) {
    this.#deps = deps
  }

  start(): void {
    this.#cancelTick = systemClock.after(lookMs, () => {
      this.#isSweepDue = true
      this.#deps.tick()
      this.look()
      this.start()
    })
  }

  /** Runs a step soon. */
  request(): void {
    this.#isDue = true
    if (!this.#isClosed) this.#running ??= this.#run()
  }

  look(): void {
    this.#isLookDue = true
    this.request()
  }

  /** Resolves when the steps of earlier calls have ended. No further step begins. */
  async close(why: Error): Promise<void> {
    this.#isClosed = true
    this.#cancelTick?.()
    await this.#running
    for (const part of this.parts) part.failed(why)
    this.#cancelLook?.()
  }

  async #run(): Promise<void> {
    do {
      // Waits a turn, so that callers that the last step has answered can add their next work to this step.
      await new Promise((resolve) => setImmediate(resolve))
    } while ((await this.#step()) && ((this.#isDue && !this.#isClosed) || this.parts.some(({ isDue }) => isDue)))
    this.#running = undefined
  }

  /** Runs one step, and resolves to whether another may follow at once. */
  async #step(): Promise<boolean> {
    const { database, lease, keepMs } = this.#deps
    const isLook = this.#isLookDue || lease.term === undefined
    const sweeps = this.#isSweepDue || undefined
    const look = isLook && { peers: [...lease.peers], is_renewed: true }
    const args = { process: lease.process, number: ++this.#number, keep: keepMs, is_look: isLook, sweeps, ...look }
    this.#isDue = this.#isLookDue = this.#isSweepDue = false
    const receivers = this.parts.map((part) => part.contribute(args as StepArguments, isLook))
    let events: StepEvents
    try {
      events = eventsOf(await database.call('step', args))
    } catch (error) {
      log('%O', error)
      this.#failedAt = systemClock.now()
      this.#isLookDue = true
      this.#lookIn(againMs)
      for (const part of this.parts) part.failed(error)
      return factsOf(error).isTransient
    }
    if (isLook) this.#heedLeases(events)
    this.#isSweepDue ||= events.unswept !== undefined
    this.#isDue ||= this.#isSweepDue
    for (const receive of receivers) receive(events)
    this.#deps.stepped(events)
    return true
  }

  #heedLeases({ lease = [] }: StepEvents): void {
    // An outage lets all leases expire. Other processes get one lease period to renew before they are evicted.
    const isSteady = systemClock.now() - this.#failedAt > leaseMs
    for (const [process, leftMs] of lease) if (leftMs <= 0 && isSteady) this.#deps.expired(process)
    const nextEndMs = Math.min(...lease.map(([, leftMs]) => (leftMs > 0 ? leftMs : Infinity)))
    if (nextEndMs < lookMs) this.#lookIn(nextEndMs + 1)
  }

  #lookIn(ms: number): void {
    this.#cancelLook?.()
    this.#cancelLook = systemClock.after(ms, () => this.look())
  }
}
