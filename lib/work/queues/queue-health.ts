import type { PeerPort } from '../../peer/port.js'
import { formatReport } from '../../common/warnings.js'
import { type Finding, shortErrorMessage } from '../../peer/health/problems.js'
import type { Queue } from '../../queue/queue.js'

/** The interval between probes. A probe that gets no response within two intervals is reported as a failure. */
const probeIntervalMs = 5_000
/** How long the queue is reported as failing after its last failure. */
const problemDurationMs = 2.5 * probeIntervalMs
/** A token that no job can have, so probes always look up a missing job. */
const probeJobToken = 'probe'

/**
 * Reports queue failures as problems on the peer. It also probes the engine periodically, because an idle worker makes
 * no calls that could fail.
 */
export class QueueHealth {
  readonly #port: PeerPort
  readonly #queue: Queue
  readonly #unobserve: () => void
  #cancelProbe: (() => void) | undefined
  /** The number of intervals for which the current probe has had no response, or undefined if no probe is in flight. */
  #overdueIntervals: number | undefined
  /** Whether the current problem was logged only as "no response", without the underlying error. */
  #wasLoggedWithoutCause = false
  #isEnded = false

  constructor(port: PeerPort, queue: Queue) {
    this.#port = port
    this.#queue = queue
    this.#unobserve = port.observe({ started: () => this.#scheduleProbe(), stopping: () => this.#cancelProbe?.() })
  }

  /** Reports a failed engine operation. */
  readonly reportFailure = (error: unknown): void => {
    if (this.#isEnded) return
    const { problems } = this.#port
    const finding = this.#createFinding(shortErrorMessage(error))
    // A problem is normally logged only once. If it was logged only as "no response", log the actual error too, because
    // that is an idle worker's only clue as to why its engine can't reconnect.
    if (this.#wasLoggedWithoutCause && problems.counts.queue > 0) problems.logPrivate('warn', formatReport(finding))
    this.#wasLoggedWithoutCause = false
    problems.report(finding, problemDurationMs)
  }

  end(): void {
    this.#isEnded = true
    this.#unobserve()
    this.#cancelProbe?.()
  }

  #scheduleProbe(): void {
    if (this.#port.problems.isEnabled) this.#cancelProbe = this.#port.clock.after(probeIntervalMs, () => this.#probe())
  }

  #probe(): void {
    this.#scheduleProbe()
    if (this.#overdueIntervals !== undefined) {
      // Allow one extra interval, because after this process stalls, the response may have arrived but not been read
      // yet.
      if (++this.#overdueIntervals > 1) this.#reportNoResponse(this.#overdueIntervals * probeIntervalMs)
      return
    }
    this.#overdueIntervals = 0
    const { engine } = this.#queue
    // Probe by looking up an outcome, because job counts are expensive on JetStream. On RabbitMQ (the only engine
    // without `records`), request the job counts instead, because its outcome lookups are served from memory.
    const response = engine.records === undefined ? engine.depths() : engine.outcome(probeJobToken)
    void response.catch(this.reportFailure).finally(() => (this.#overdueIntervals = undefined))
  }

  #reportNoResponse(ms: number): void {
    const { problems } = this.#port
    this.#wasLoggedWithoutCause ||= problems.counts.queue === 0
    problems.report(this.#createFinding(`no response for ${ms / 1_000} s`), problemDurationMs)
  }

  #createFinding(detail: string): Finding {
    const { url } = this.#queue
    return {
      kind: 'queue',
      subject: '',
      // Strip any additional servers and the query string, because they might contain a password.
      cause: `the queue ${url.replace(/[,?].*/s, '')} is failing`,
      detail,
      remedy: url.startsWith('file:')
        ? 'check the free space and permissions of its directory'
        : 'check that its server is running, has free space, and accepts this peer',
    }
  }
}
