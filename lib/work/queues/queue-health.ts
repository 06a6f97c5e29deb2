import type { PeerPort } from '../../peer/port.js'
import { textOf } from '../../common/warnings.js'
import { type Finding, shortMessageOf } from '../../peer/health/problems.js'
import type { Queue } from '../../queue/queue.js'

/** Interval of the probes, and the time that each has. */
const probeMs = 5_000
/** How long the problem lasts after a failure. */
const problemMs = 2.5 * probeMs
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
  /** Whether the current problem was logged only as a missing response. */
  #lacksCause = false
  #isEnded = false

  constructor(port: PeerPort, queue: Queue) {
    this.#port = port
    this.#queue = queue
    this.#unobserve = port.observe({ started: () => this.#arm(), stopping: () => this.#cancel?.() })
  }

  /** A call of the engine has failed. */
  readonly failed = (error: unknown): void => {
    if (this.#isEnded) return
    const { problems } = this.#port
    const finding = this.#findingOf(shortMessageOf(error))
    // A problem is logged once, but an idle worker has no other way to learn why its engine can't reconnect.
    if (this.#lacksCause && problems.counts.queue > 0) problems.write('warn', textOf(finding))
    this.#lacksCause = false
    problems.report(finding, problemMs)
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
      if (++this.#overdue > 1) this.#reportSilence(this.#overdue * probeMs)
      return
    }
    this.#overdue = 0
    const { engine } = this.#queue
    // RabbitMQ, the engine without records, answers for outcomes from memory. Counts are expensive on JetStream.
    const answer = engine.records === undefined ? engine.depths() : engine.outcome(probeToken)
    void answer.catch(this.failed).finally(() => (this.#overdue = undefined))
  }

  #reportSilence(ms: number): void {
    const { problems } = this.#port
    this.#lacksCause ||= problems.counts.queue === 0
    problems.report(this.#findingOf(`no response for ${ms / 1_000} s`), problemMs)
  }

  #findingOf(detail: string): Finding {
    const { url } = this.#queue
    return {
      kind: 'queue',
      subject: '',
      // further servers and the query may contain a password
      cause: `the queue ${url.replace(/[,?].*/s, '')} is failing`,
      detail,
      remedy: url.startsWith('file:')
        ? 'check the free space and permissions of its directory'
        : 'check that its server is running, has free space, and accepts this peer',
    }
  }
}
