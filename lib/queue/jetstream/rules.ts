import type { NatsConnection } from '@nats-io/transport-node'
import { aliveTimers, every } from '../../common/async/timers.js'
import { settledWithin } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import type { EngineRecords, RuleChange, Rules } from '../engine.js'
import { limitsName, pausesName, RuleReader, rulesLookMs, storeRule } from '../rules.js'
import { type Messages, tryMs } from './messages.js'

const log = createDebug('telepathine:queue')

/**
 * The pauses and limits as the consumers of this process know them.
 *
 * The server cannot apply them when it delivers a job. A process that has changed one sends a notice, which the server
 * passes on before any job that it delivers later. From a notice or a lost connection until the rules have been read
 * again, no job begins.
 */
export class StreamRules {
  /** Undefined while they may be outdated. */
  known: Rules | undefined
  readonly #nc: NatsConnection
  readonly #messages: Messages
  readonly #records: EngineRecords
  readonly #reader = new RuleReader()
  readonly #listeners = new Set<(rules: Rules) => void>()
  readonly #stopLooking: () => void
  #reading: Promise<Rules> | undefined
  /** How often the rules have become outdated. */
  #notices = 0

  constructor(nc: NatsConnection, messages: Messages, records: EngineRecords) {
    this.#nc = nc
    this.#messages = messages
    this.#records = records
    nc.subscribe(messages.subject('rules'), { callback: () => this.outdate() })
    this.#stopLooking = every(aliveTimers, rulesLookMs, () => this.#look())
  }

  /** The rules as they are stored now. */
  async read(): Promise<Rules> {
    const [pauses, limits] = await Promise.all([this.#records.get(pausesName), this.#records.get(limitsName)])
    return this.#reader.read(pauses, limits)
  }

  /** Rules that are later than the last notice. */
  async current(): Promise<Rules> {
    return this.known ?? this.#update()
  }

  async set(service: string, change: RuleChange): Promise<void> {
    await storeRule(this.#records, service, change)
    this.outdate()
    this.#messages.send(this.#messages.subject('rules'), '')
    await settledWithin(aliveTimers, tryMs, [this.#nc.flush()])
  }

  /** Calls the listener whenever the rules have been read. Returns a function that ends that. */
  watch(listener: (rules: Rules) => void): () => void {
    this.#listeners.add(listener)
    return () => void this.#listeners.delete(listener)
  }

  /** The rules have changed, or a notice may be missed. */
  outdate(): void {
    this.known = undefined
    this.#notices++
    this.#look()
  }

  close(): void {
    this.#stopLooking()
  }

  #look(): void {
    if (this.#listeners.size === 0) this.known = undefined
    else this.#update().catch((error: unknown) => log('rules: %O', error))
  }

  #update(): Promise<Rules> {
    return (this.#reading ??= this.#readLatest())
  }

  async #readLatest(): Promise<Rules> {
    try {
      for (;;) {
        const notices = this.#notices
        const rules = await this.read()
        if (notices !== this.#notices) continue
        this.known = rules
        for (const listener of this.#listeners) listener(rules)
        return rules
      }
    } finally {
      this.#reading = undefined
    }
  }
}
