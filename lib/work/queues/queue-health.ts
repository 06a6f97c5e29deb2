import type { PeerPort } from '../../peer/port.js'
import { shortMessageOf } from '../../peer/health/problems.js'
import type { Queue } from '../../queue/queue.js'

/** Interval of the probes, and the time that each has. */
const probeMs = 5_000
/** No job has this token. */
const probeToken = 'probe'

/** Reports a queue that fails as a problem of the peer. It probes the engine, because an idle worker calls nothing. */
export class QueueHealth {
  readonly #port: PeerPort
  readonly #queue: Queue
  readonly #unobserve: () => void
  #cancel: (() => void) | undefined
  /** For how many intervals the probe has had no answer; undefined: none is under way. */
  #overdue: number | undefined
  #isEnded = false

  constructor(port: PeerPort, queue: Queue) {
    this.#port = port
    this.#queue = queue
    this.#unobserve = port.observe({ started: () => this.#arm(), stopping: () => this.#cancel?.() })
  }

  /** A call of the engine has failed. */
  readonly failed = (error: unknown): void => {
    if (this.#isEnded) return
    const { url } = this.#queue
    this.#port.problems.report(
      {
        kind: 'queue',
        subject: '',
        // further servers and the query may contain a password
        cause: `the queue ${url.replace(/[,?].*/s, '')} fails`,
        detail: shortMessageOf(error),
        remedy: url.startsWith('file:')
          ? 'check the free space and the permissions of its folder'
          : 'check that its server runs, has free space, and accepts this peer',
      },
      2.5 * probeMs,
    )
  }

  end(): void {
    this.#isEnded = true
    this.#unobserve()
    this.#cancel?.()
  }

  #arm(): void {
    if (this.#port.problems.isWatching) this.#cancel = this.#port.clock.after(probeMs, () => this.#probe())
  }

  #probe(): void {
    this.#arm()
    if (this.#overdue !== undefined) {
      // after a stall of this process, the answer may wait to be read
      if (++this.#overdue > 1) this.failed(`no answer for ${(this.#overdue * probeMs) / 1_000} s`)
      return
    }
    this.#overdue = 0
    const { engine } = this.#queue
    // RabbitMQ, the engine without records, answers for outcomes from memory. Counts are expensive on JetStream.
    const answer = engine.records === undefined ? engine.depths() : engine.outcome(probeToken)
    void answer.catch(this.failed).finally(() => (this.#overdue = undefined))
  }
}
