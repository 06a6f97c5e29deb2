import type { Clock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { reportToAll } from '../../common/warnings.js'
import type { TelepathineError } from '../../common/errors.js'
import type { Telepathine } from '../../telepathine.js'

const log = createDebug('telepathine:apps')

/** Losses within this time are reported together. */
const reportIntervalMs = 1_000

/** Sends the events of apps to the cluster. The peer's limits apply, and each event beyond them is reported. */
export class AppEventPublisher {
  readonly #peer: Pick<Telepathine, 'say'>
  readonly #clock: Clock
  readonly #print: (app: string, line: string) => void
  /** By app: the unreported losses. */
  readonly #dropped = new Map<string, { readonly count: number; readonly error: TelepathineError }>()
  #cancelReport: (() => void) | undefined

  /** @param print adds a line to the output of an app */
  constructor(peer: Pick<Telepathine, 'say'>, clock: Clock, print: (app: string, line: string) => void) {
    this.#peer = peer
    this.#clock = clock
    this.#print = print
  }

  /** Sends a message of an app that answers no task. */
  send(app: string, value: unknown): void {
    try {
      this.#peer.say(`apps:news:${app}`, value)
    } catch (error) {
      this.#dropped.set(app, { count: (this.#dropped.get(app)?.count ?? 0) + 1, error: error as TelepathineError })
      this.#cancelReport ??= this.#clock.after(reportIntervalMs, () => this.reportDropped())
    }
  }

  /** Sends a refusal of code. The host also reports it by an event of its own. */
  publishRejection(rejection: object): void {
    try {
      this.#peer.say('apps:refused', rejection)
    } catch (error) {
      log('cannot send a rejection: %s', error)
    }
  }

  /** Reports the losses so far. */
  reportDropped(): void {
    this.#cancelReport?.()
    this.#cancelReport = undefined
    for (const [app, { count, error }] of this.#dropped) {
      this.#dropped.delete(app)
      const loss = `${count} ${count === 1 ? 'message' : 'messages'} without a task could not be sent: ${error.message}`
      const remedy = 'send fewer or smaller messages'
      reportToAll({
        code: error.code,
        subject: app,
        cause: `${app}: ${loss}`,
        remedy,
        reportLostMessages: 'messages',
        count,
      })
      this.#print(app, `… ${loss}`)
    }
  }
}
