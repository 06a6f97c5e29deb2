import type { PeerPort } from '../../peer/port.js'
import { formatReport } from '../../common/warnings.js'
import { type Finding, shortErrorMessage } from '../../peer/health/problems.js'
import type { Queue } from '../../queue/queue.js'

/** Interval of the probes, and the time that each has. */
const probeIntervalMs = 5_000
/** How long the problem lasts after a failure. */
const problemDurationMs = 2.5 * probeIntervalMs
/** No job has this token. */
const probeToken = 'probe'

/** Reports a queue that fails as a problem of the peer. It probes the engine, because an idle worker calls nothing. */
export class QueueHealth {
  readonly #port: PeerPort
  readonly #queue: Queue
  readonly #unobserve: () => void
  #cancel: (() => void) | undefined
  /** For how many intervals the probe has had no answer; undefined: none is under way. */
  #overdueIntervals: number | undefined
  /** Whether the current problem was logged only as a missing response. */
  #lacksCause = false
  #isEnded = false

  constructor(port: PeerPort, queue: Queue) {
    this.#port = port
    this.#queue = queue
    this.#unobserve = port.observe({ started: () => this.#scheduleProbe(), stopping: () => this.#cancel?.() })
  }

  /** A call of the engine has failed. */
  readonly failed = (error: unknown): void => {
    if (this.#isEnded) return
    const { problems } = this.#port
    const finding = this.#createFinding(shortErrorMessage(error))
    // A problem is logged once, but an idle worker has no other way to learn why its engine can't reconnect.
    if (this.#lacksCause && problems.counts.queue > 0) problems.logPrivate('warn', formatReport(finding))
    this.#lacksCause = false
    problems.report(finding, problemDurationMs)
  }

  end(): void {
    this.#isEnded = true
    this.#unobserve()
    this.#cancel?.()
  }

  #scheduleProbe(): void {
    if (this.#port.problems.isEnabled) this.#cancel = this.#port.clock.after(probeIntervalMs, () => this.#probe())
  }

  #probe(): void {
    this.#scheduleProbe()
    if (this.#overdueIntervals !== undefined) {
      // after a stall of this process, the answer may wait to be read
      if (++this.#overdueIntervals > 1) this.#reportNoResponse(this.#overdueIntervals * probeIntervalMs)
      return
    }
    this.#overdueIntervals = 0
    const { engine } = this.#queue
    // RabbitMQ, the engine without records, answers for outcomes from memory. Counts are expensive on JetStream.
    const response = engine.records === undefined ? engine.depths() : engine.outcome(probeToken)
    void response.catch(this.failed).finally(() => (this.#overdueIntervals = undefined))
  }

  #reportNoResponse(ms: number): void {
    const { problems } = this.#port
    this.#lacksCause ||= problems.counts.queue === 0
    problems.report(this.#createFinding(`no response for ${ms / 1_000} s`), problemDurationMs)
  }

  #createFinding(detail: string): Finding {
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
