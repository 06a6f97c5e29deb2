import type { PeerPort } from '../../peer/port.js'
import { need } from '../../queue/capabilities.js'
import type { Engine } from '../../queue/engine.js'
import { encodeOutcome } from '../jobs/job.js'

/** How long schedules share a count of running jobs. Counting takes time for each name in the queue. */
const sharedMs = 1_000

/** Whether a job waits, runs, or waits for its next attempt. */
export async function isUnfinished(engine: Engine, token: string): Promise<boolean> {
  // in this order, as a job that ends in between has an outcome
  return (await need(engine, 'control', 'a schedule').has(token)) && (await engine.outcome(token)) === undefined
}

/** Removes expired jobs that no worker takes. A worker drops those that it takes. */
export class ExpiredJobs {
  readonly #port: PeerPort
  readonly #engine: Engine
  /** The names with jobs that consumers hold, and when they were requested; unix milliseconds. */
  #busy: { readonly atMs: number; readonly names: Promise<ReadonlySet<string>> } | undefined

  constructor(port: PeerPort, engine: Engine) {
    this.#port = port
    this.#engine = engine
  }

  /** @param expiredAt when the last of the jobs expired */
  async remove(name: string, tokens: readonly string[], expiredAt: number): Promise<void> {
    const states = await Promise.all(tokens.map((token) => isUnfinished(this.#engine, token)))
    const left = tokens.filter((_, at) => states[at])
    // a job that began in time may finish. If none was held after the expiry, none can begin
    if (left.length === 0 || (await this.#busyNames(expiredAt)).has(name)) return
    // the job may have had attempts, so the outcome must not say that it was never executed
    const outcome = encodeOutcome({
      isDone: false,
      peer: this.#port.name,
      attempt: 1,
      code: 'ERR_TIMEOUT',
      record: undefined,
      message: 'the job expired while it waited',
    })
    const control = need(this.#engine, 'control', 'a schedule')
    await Promise.all(left.map((token) => control.cancel(token, outcome)))
  }

  #busyNames(sinceMs: number): Promise<ReadonlySet<string>> {
    const atMs = this.#port.clock.wall()
    const known = this.#busy
    if (known !== undefined && known.atMs >= sinceMs && Math.abs(atMs - known.atMs) < sharedMs) return known.names
    const names = this.#engine
      .depths()
      .then((depths) => new Set(depths.filter(({ running }) => running !== 0).map(({ service }) => service)))
    this.#busy = { atMs, names }
    return names
  }
}
