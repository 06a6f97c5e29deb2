import type { Clock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { reportToAll } from '../../common/warnings.js'
import type { TelepathineError } from '../../common/errors.js'
import type { Telepathine } from '../../telepathine.js'

const log = createDebug('telepathine:apps')

/** Losses within this time are reported together. */
const reportMs = 1_000

/** Sends the events of apps to the cluster. The peer's limits apply, and each event beyond them is reported. */
export class News {
  readonly #peer: Pick<Telepathine, 'say'>
  readonly #clock: Clock
  readonly #print: (app: string, line: string) => void
  /** By app: the unreported losses. */
  readonly #lost = new Map<string, { readonly count: number; readonly error: TelepathineError }>()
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
      this.#lost.set(app, { count: (this.#lost.get(app)?.count ?? 0) + 1, error: error as TelepathineError })
      this.#cancelReport ??= this.#clock.after(reportMs, () => this.report())
    }
  }

  /** Sends a refusal of code. The host also reports it by an event of its own. */
  refused(refusal: object): void {
    try {
      this.#peer.say('apps:refused', refusal)
    } catch (error) {
      log('cannot send a rejection: %s', error)
    }
  }

  /** Reports the losses so far. */
  report(): void {
    this.#cancelReport?.()
    this.#cancelReport = undefined
    for (const [app, { count, error }] of this.#lost) {
      this.#lost.delete(app)
      const loss = `${count} ${count === 1 ? 'message' : 'messages'} without a task could not be sent: ${error.message}`
      const remedy = 'send fewer or smaller messages'
      reportToAll({ code: error.code, subject: app, cause: `${app}: ${loss}`, remedy, lost: 'messages', count })
      this.#print(app, `… ${loss}`)
    }
  }
}
