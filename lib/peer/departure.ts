import { TelepathineError } from '../gossip/errors.js'

/** Most peers that an error names. */
const namedMax = 5

/** One stop of a peer: how long it waits for confirmations, and how the program learns that some are missing. */
export class Departure {
  #timeoutMs: number
  /** Whether a caller has set the limit. It then gets an error in place of a warning. */
  #isChecked = false
  #error: TelepathineError | undefined

  constructor(timeoutMs: number) {
    this.#timeoutMs = timeoutMs
  }

  get timeoutMs(): number {
    return this.#timeoutMs
  }

  /** A caller sets the limit, and will call {@link Departure.check}. */
  limit(timeoutMs: number): void {
    this.#timeoutMs = timeoutMs
    this.#isChecked = true
  }

  /** The peer has stopped. `unconfirmed` are the peers that may lack some of its writes. */
  ended(name: string, unconfirmed: readonly string[]): void {
    if (unconfirmed.length === 0) return
    const others = unconfirmed.length > namedMax ? ` and ${unconfirmed.length - namedMax} others` : ''
    const peers = unconfirmed.slice(0, namedMax).join(', ') + others
    const remedy = 'they may lack some; raise the option timeoutMS of stop()'
    const message = `${name} has stopped, but ${peers} did not confirm its last writes in time: ${remedy}`
    this.#error = new TelepathineError('ERR_TIMEOUT', message)
    if (!this.#isChecked) process.emitWarning(message, { code: 'ERR_TIMEOUT' })
  }

  /** @throws TelepathineError `ERR_TIMEOUT` */
  check(): void {
    if (this.#error !== undefined) throw this.#error
  }
}
