import { errorCodeOf, errorReason } from '../../../lib/common/thrown.js'
import type { Telepathine } from '../../../lib/telepathine.js'
import type { CounterHistory, Writes } from './model.js'

export interface ProgramSetup {
  readonly label: string
  readonly peer: Telepathine
  readonly counters: ReadonlyMap<string, CounterHistory>
  readonly log: (text: string) => void
  readonly onError: (message: string, isExpected: boolean) => void
}

/** The test program for one process. */
export class CounterProgram {
  state: 'running' | 'stopping' | 'stopped' | 'dead' = 'running'
  readonly setup: ProgramSetup
  readonly #writes = new Map<string, Writes>()

  constructor(setup: ProgramSetup) {
    this.setup = setup
    // A disk can be outdated, or damaged by a power failure. The totals show whether that loses anything.
    setup.peer
      .on('error', (error) => this.#onError(error, errorCodeOf(error) === 'ERR_VALUE' && 'path' in error))
      .start()
  }

  add(name: string): void {
    const { peer, log, label } = this.setup
    const amount = this.#historyOf(name).add(this.#writesTo(name))
    log(`${label} adds ${amount} to ${name}`)
    peer.counter(name).add(amount)
  }

  delete(name: string): void {
    const { log, label, peer } = this.setup
    log(`${label} deletes ${this.read(name)} from ${name}`)
    this.#historyOf(name).delete(this.#writesTo(name), this.read(name))
    peer.counter(name).delete()
  }

  writeBulk(): void {
    for (let key = 0; key < 200; key++) this.setup.peer.map('bulk').set(String(key), 0)
  }

  read(name: string): number {
    return this.setup.peer.counter(name).value
  }

  checkReads(): void {
    const { counters, label } = this.setup
    for (const [name, history] of counters) history.checkRead(label, this.read(name), this.#writesTo(name))
  }

  /** Returns a function that confirms the writes so far. */
  prepareConfirmation(): () => void {
    const writes = structuredClone(this.#writes)
    return () => writes.forEach((each, name) => this.#historyOf(name).confirm(each))
  }

  flush(): void {
    const confirm = this.prepareConfirmation()
    this.setup.peer.flushShared().then(
      () => this.state !== 'dead' && confirm(),
      (error: unknown) => this.#onError(error, errorCodeOf(error) === 'ERR_STOPPED' && this.state !== 'running'),
    )
  }

  stop(): void {
    this.state = 'stopping'
    void this.setup.peer
      .stop()
      // A partition can keep a peer from handing off its writes, which then stay unconfirmed.
      .catch((error: unknown) => this.#onError(error, errorCodeOf(error) === 'ERR_PEER_LOST'))
      .then(() => this.state === 'stopping' && (this.state = 'stopped'))
  }

  #historyOf(name: string): CounterHistory {
    return this.setup.counters.get(name) as CounterHistory
  }

  #writesTo(name: string): Writes {
    if (!this.#writes.has(name)) this.#writes.set(name, { added: 0n, deleted: 0n })
    return this.#writes.get(name) as Writes
  }

  #onError(error: unknown, isExpected: boolean): void {
    // A killed process's promises still settle.
    if (this.state !== 'dead') this.setup.onError(`${this.setup.label}: ${errorReason(error)}`, isExpected)
  }
}
