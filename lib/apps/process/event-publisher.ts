import type { Clock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { reportToAllPeers } from '../../common/warnings.js'
import type { TelepathineError } from '../../common/errors.js'
import type { Telepathine } from '../../telepathine.js'

const log = createDebug('telepathine:apps')

/** Events dropped within this interval are reported together. */
const reportIntervalMs = 1_000

/** Publishes app events to the cluster. Events that exceed the peer's limits are dropped and reported. */
export class AppEventPublisher {
  readonly #peer: Pick<Telepathine, 'say'>
  readonly #clock: Clock
  readonly #print: (app: string, line: string) => void
  /** The dropped events that haven't been reported yet, keyed by app name. */
  readonly #droppedEvents = new Map<string, { readonly count: number; readonly error: TelepathineError }>()
  #cancelReport: (() => void) | undefined

  /** @param print appends a line to an app's output */
  constructor(peer: Pick<Telepathine, 'say'>, clock: Clock, print: (app: string, line: string) => void) {
    this.#peer = peer
    this.#clock = clock
    this.#print = print
  }

  /** Publishes a message from an app that isn't a response to any task. */
  send(app: string, value: unknown): void {
    try {
      this.#peer.say(`apps:news:${app}`, value)
    } catch (error) {
      this.#droppedEvents.set(app, {
        count: (this.#droppedEvents.get(app)?.count ?? 0) + 1,
        error: error as TelepathineError,
      })
      this.#cancelReport ??= this.#clock.after(reportIntervalMs, () => this.reportDropped())
    }
  }

  /** Tells the cluster that this peer rejected an app's code. The host separately emits a local `refused` event. */
  publishRejection(rejection: object): void {
    try {
      this.#peer.say('apps:refused', rejection)
    } catch (error) {
      log('cannot send a rejection: %s', error)
    }
  }

  /** Reports the events that have been dropped since the last report. */
  reportDropped(): void {
    this.#cancelReport?.()
    this.#cancelReport = undefined
    for (const [app, { count, error }] of this.#droppedEvents) {
      this.#droppedEvents.delete(app)
      const loss = `${count} ${count === 1 ? 'message' : 'messages'} without a task could not be sent: ${error.message}`
      const remedy = 'send fewer or smaller messages'
      reportToAllPeers({
        code: error.code,
        subject: app,
        cause: `${app}: ${loss}`,
        remedy,
        lossKind: 'messages',
        count,
      })
      this.#print(app, `… ${loss}`)
    }
  }
}
