import { Mirror } from '../../http/live/mirror.js'
import type { ActivityQuery, KeyQuery, LiveMessage, LiveSubscription, TableName } from '../../http/live/protocol.js'
import { ActivityLog } from './activity-log.js'
import { Connection } from './connection.js'
import { KeyResults } from './key-results.js'

/** Maximum number of throughput samples kept per job name, which covers five minutes. */
const maxJobSamples = 150
/** How long to wait after the last keystroke before sending a search or filter. */
const debounceMs = 150
/** How often listeners are called in a background tab, which has no animation frames but still shows its title. */
const backgroundNotifyMs = 1_000

/** A part of the feed that components can listen to. */
export type Topic = TableName | 'status' | 'history' | 'keys' | 'stream'

/** The metrics for one job name at one point in time. Rates are per second, summed over all its workers. */
export type JobSample = readonly [at: number, waiting: number, done: number, failed: number]

/** The data that the dashboard has received from the peer. */
export class Feed {
  readonly connection = new Connection({
    onOpen: () => {
      this.#firstFilter = this.#subscription.stream ?? {}
      return this.#subscription
    },
    onMessage: (message, isFirst) => this.#handleMessage(message, isFirst),
    onChange: () => this.#notify('status'),
    onAccessLost: () => this.#clear(),
  })
  mirror = new Mirror()
  activity = new ActivityLog()
  keys = new KeyResults()
  /** Up to `maxJobSamples` samples per job name, oldest first, collected since the page was opened. */
  readonly jobSamples = new Map<string, readonly JobSample[]>()
  /** Number of times that the data has been cleared. Components must then discard what they hold, too. */
  clearCount = 0
  /** Number of connections so far. A request that was sent during an earlier one might never get a response. */
  connectionCount = 0
  #subscription: LiveSubscription = { stream: {}, keys: null }
  #unsent: LiveSubscription = {}
  #sendTimer: ReturnType<typeof setTimeout> | undefined
  /** The filter with which the current connection was opened. */
  #firstFilter: ActivityQuery = {}
  readonly #listeners = new Map<Topic, Set<() => void>>()
  readonly #changedTopics = new Set<Topic>()

  /** Returns the current time on the peer's clock, as Unix time in ms. It doesn't advance while the data is stale. */
  now(): number {
    return this.connection.status === 'live' ? this.connection.freshness.peerTime : this.mirror.at
  }

  /**
   * Calls `listener` when the topic changes, at most once per animation frame. Returns a function that unsubscribes.
   */
  listen(topic: Topic, listener: () => void): () => void {
    const listeners = this.#listeners.get(topic) ?? new Set()
    this.#listeners.set(topic, listeners.add(listener))
    return () => listeners.delete(listener)
  }

  /** Starts a search over the keys of all peers. Pass null to end it. */
  search(keys: KeyQuery | null): void {
    this.keys.expect(keys)
    this.#subscribe({ keys })
    this.#notify('keys')
  }

  /** Sets the filter for activity entries. */
  filter(stream: ActivityQuery): void {
    this.#subscribe({ stream })
  }

  #subscribe(want: LiveSubscription): void {
    this.#subscription = { ...this.#subscription, ...want }
    this.#unsent = { ...this.#unsent, ...want }
    clearTimeout(this.#sendTimer)
    this.#sendTimer = setTimeout(() => {
      this.connection.send(this.#unsent)
      this.#unsent = {}
    }, debounceMs)
  }

  #clear(): void {
    this.mirror = new Mirror()
    this.activity = new ActivityLog()
    this.keys = new KeyResults()
    this.jobSamples.clear()
    this.#subscribe({ stream: {}, keys: null })
    this.clearCount++
    // The URL can contain a job name or token.
    location.replace(location.hash.replace(/\?.*/s, '') || '#cluster')
    this.#changedTopics.add('status')
    this.#callListeners()
  }

  #handleMessage(message: LiveMessage, isFirst: boolean): void {
    for (const table of this.mirror.apply(message)) this.#notify(table)
    if (message.type === 'snapshot') {
      if (isFirst) {
        this.connectionCount++
        this.activity.connect(this.#firstFilter)
      }
      return this.#notify('status', 'history', 'stream')
    }
    const { sample, queue, stream, filter, keys } = message
    if (queue !== undefined) this.#notify('queues')
    if (sample) {
      this.#sampleQueues()
      this.#notify('history')
    }
    if (stream || filter) {
      this.activity.apply(message)
      this.#notify('stream')
    }
    if (!keys) return
    this.keys.apply(keys)
    if (this.keys.isDepleted) this.search(this.#subscription.keys ?? null)
    this.#notify('keys')
  }

  #sampleQueues(): void {
    const { queue, queues, workers, at } = this.mirror
    // Skip the sample if there is no queue, or if its engine is unresponsive and the job counts are stale.
    if (queue?.silentSince !== null) return
    for (const name of this.jobSamples.keys()) if (!queues.has(name)) this.jobSamples.delete(name)
    const rates = new Map<string, readonly [done: number, failed: number]>()
    for (const { service, calls, errors } of workers.values()) {
      const [done, failed] = rates.get(service) ?? [0, 0]
      rates.set(service, [done + (calls ?? 0) - (errors ?? 0), failed + (errors ?? 0)])
    }
    for (const { key, waiting } of queues.values()) {
      const sample: JobSample = [at, waiting, ...(rates.get(key) ?? [0, 0])]
      this.jobSamples.set(key, [...(this.jobSamples.get(key) ?? []), sample].slice(-maxJobSamples))
    }
  }

  #notify(...topics: readonly Topic[]): void {
    const isScheduled = this.#changedTopics.size > 0
    for (const topic of topics) this.#changedTopics.add(topic)
    if (isScheduled) return
    const run = (): void => {
      cancelAnimationFrame(frame)
      clearTimeout(timer)
      this.#callListeners()
    }
    const [frame, timer] = [requestAnimationFrame(run), setTimeout(run, backgroundNotifyMs)]
  }

  #callListeners(): void {
    const changed = [...this.#changedTopics]
    this.#changedTopics.clear()
    for (const each of changed) for (const listener of this.#listeners.get(each) ?? []) listener()
  }
}
