import type { NatsConnection } from '@nats-io/transport-node'
import { refSystemTimers, every } from '../../common/async/timers.js'
import { settledWithin } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import type { EngineRecords, JobControlChange, JobControls } from '../engine.js'
import {
  limitsRecordName,
  pausesRecordName,
  JobControlReader,
  controlsPollIntervalMs,
  storeJobControl,
} from '../job-controls.js'
import { type StreamClient, requestTimeoutMs } from './messages.js'

const log = createDebug('telepathine:queue')

/**
 * Caches the pause states and rate limits for this process's consumers.
 *
 * The server can't enforce these settings when it delivers a job. Instead, a process that changes a setting publishes a
 * notification, which the server forwards ahead of any job that it delivers later. After a notification or a lost
 * connection, no job starts until the settings have been read again.
 */
export class StreamJobControls {
  /** The cached pause states and rate limits, or undefined while they may be outdated. */
  cached: JobControls | undefined
  readonly #nc: NatsConnection
  readonly #streamClient: StreamClient
  readonly #records: EngineRecords
  readonly #reader = new JobControlReader()
  readonly #listeners = new Set<(rules: JobControls) => void>()
  readonly #stopPolling: () => void
  #pendingRead: Promise<JobControls> | undefined
  /** How many times the cache has been invalidated. */
  #invalidations = 0

  constructor(nc: NatsConnection, messages: StreamClient, records: EngineRecords) {
    this.#nc = nc
    this.#streamClient = messages
    this.#records = records
    nc.subscribe(messages.subject('rules'), { callback: () => this.invalidate() })
    this.#stopPolling = every(refSystemTimers, controlsPollIntervalMs, () => this.#poll())
  }

  /** Reads the pause states and rate limits from the server, bypassing the cache. */
  async read(): Promise<JobControls> {
    const [pauses, limits] = await Promise.all([
      this.#records.get(pausesRecordName),
      this.#records.get(limitsRecordName),
    ])
    return this.#reader.read(pauses, limits)
  }

  /** Resolves to the cached pause states and rate limits, rereading them first if the cache has been invalidated. */
  async current(): Promise<JobControls> {
    return this.cached ?? this.#refreshCache()
  }

  async set(service: string, change: JobControlChange): Promise<void> {
    await storeJobControl(this.#records, service, change)
    this.invalidate()
    this.#streamClient.send(this.#streamClient.subject('rules'), '')
    await settledWithin(refSystemTimers, requestTimeoutMs, [this.#nc.flush()])
  }

  /** Calls the listener whenever the cache has been refreshed. Returns a function that removes the listener. */
  watch(listener: (rules: JobControls) => void): () => void {
    this.#listeners.add(listener)
    return () => void this.#listeners.delete(listener)
  }

  /**
   * Invalidates the cache. Called when a pause state or rate limit has changed, or when a change notification may have
   * been missed.
   */
  invalidate(): void {
    this.cached = undefined
    this.#invalidations++
    this.#poll()
  }

  close(): void {
    this.#stopPolling()
  }

  #poll(): void {
    if (this.#listeners.size === 0) this.cached = undefined
    else this.#refreshCache().catch((error: unknown) => log('rules: %O', error))
  }

  #refreshCache(): Promise<JobControls> {
    return (this.#pendingRead ??= this.#readLatest())
  }

  async #readLatest(): Promise<JobControls> {
    try {
      for (;;) {
        const invalidations = this.#invalidations
        const rules = await this.read()
        if (invalidations !== this.#invalidations) continue
        this.cached = rules
        for (const listener of this.#listeners) listener(rules)
        return rules
      }
    } finally {
      this.#pendingRead = undefined
    }
  }
}
