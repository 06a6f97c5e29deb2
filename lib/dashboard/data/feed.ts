import { Mirror } from '../../http/live/mirror.js'
import { maxSearchRows, LiveCloseCode, liveProtocol, liveProtocolVersion } from '../../http/live/protocol.js'
import type {
  ActivityEntry,
  KeyRow,
  KeyQuery,
  LiveMessage,
  LiveSubscription,
  ActivityQuery,
  TableName,
} from '../../http/live/protocol.js'
import { isMissingToken } from '../../http/missing-token.js'
import { routeURL, diagnoseConnection } from './address.js'

const maxActivityEntries = 2_000
const maxKeys = 1_000
/** Maximum number of throughput samples kept per job name, which covers five minutes. */
const maxJobSamples = 150
/** Delay before reconnecting. It doubles with each attempt, up to `maxRetryDelayMs`. */
const initialRetryDelayMs = 250
const maxRetryDelayMs = 5_000

/** A part of the feed that components can listen to. */
export type Topic = TableName | 'status' | 'history' | 'keys' | 'stream'

/**
 * The state of the connection. `denied` means that the peer requires an access token for reading, and the page didn't
 * send a valid one.
 */
export type ConnectionStatus = 'connecting' | 'live' | 'lost' | 'denied'

/** The metrics for one job name at one point in time. Rates are per second, summed over all its workers. */
export type JobSample = readonly [at: number, waiting: number, done: number, failed: number]

/**
 * The dashboard's connection to the peer, and the data received over it. It reconnects automatically, keeping the same
 * search and filter.
 */
export class Feed {
  readonly mirror = new Mirror()
  status: ConnectionStatus = 'connecting'
  /** When the last message arrived, as a `performance.now()` value, or 0 if none has. */
  receivedAt = 0
  /** Up to `maxActivityEntries` activity entries, oldest first. */
  activity: ActivityEntry[] = []
  /** Number of activity entries that the peer dropped because there were too many. */
  missed = 0
  /** Up to `maxKeys` search results, indexed by {@link keyId}, with the most recently changed last. */
  readonly keys = new Map<string, KeyRow>()
  /** Up to `maxJobSamples` samples per job name, oldest first, collected since the page was opened. */
  readonly jobSamples = new Map<string, readonly JobSample[]>()
  /** Number of keys that match the search. Undefined until the peer has responded. */
  matchCount: number | undefined
  token: string | undefined
  wasTokenRejected = false
  /** The peer's explanation if it denied access because it has no token. Only set while `status` is `denied`. */
  missingTokenReason: string | undefined
  /** A user-facing explanation of why the first connection failed. Undefined until the cause is known. */
  connectionError: string | undefined
  /** Whether `keys` contains every match. If not, the total count has to come from the peer. */
  #hasAllKeys = false
  #lastActivityId = 0
  #subscription: LiveSubscription = { stream: {}, keys: null }
  #socket: WebSocket | undefined
  #retryDelayMs = initialRetryDelayMs
  readonly #listeners = new Map<Topic, Set<() => void>>()
  readonly #changedTopics = new Set<Topic>()
  #isNotifyScheduled = false

  constructor() {
    this.#connect()
  }

  /** Returns the current time on the peer's clock, as Unix time in ms. It doesn't advance while disconnected. */
  now(): number {
    return this.status === 'live' ? this.mirror.at + (performance.now() - this.receivedAt) : this.mirror.at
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
    if (keys) this.matchCount = undefined
    else this.keys.clear()
    this.#updateSubscription({ keys })
  }

  /** Sets the filter for activity entries. */
  filter(stream: ActivityQuery): void {
    this.#updateSubscription({ stream })
  }

  /** Reconnects with the given token, or without one if it is undefined. */
  authorize(token: string | undefined): void {
    this.token = token
    this.wasTokenRejected = false
    this.#retryDelayMs = initialRetryDelayMs
    this.#connect()
  }

  #updateSubscription(want: LiveSubscription): void {
    this.#subscription = { ...this.#subscription, ...want }
    if (this.status === 'live') this.#socket?.send(JSON.stringify({ type: 'want', want }))
  }

  #connect(): void {
    const socket = new WebSocket(routeURL('/live', 'ws'), liveProtocol)
    this.#socket?.close()
    this.#socket = socket
    const ifCurrent = (run: () => void): void => {
      if (this.#socket === socket) run()
    }
    socket.addEventListener('open', () => {
      const token = this.token === undefined ? {} : { token: this.token }
      socket.send(JSON.stringify({ type: 'hello', version: liveProtocolVersion, want: this.#subscription, ...token }))
    })
    socket.addEventListener('message', ({ data }) => {
      ifCurrent(() => this.#handleMessage(JSON.parse(String(data)) as LiveMessage))
    })
    socket.addEventListener('close', ({ code, reason }) => ifCurrent(() => this.#handleClose(code, reason)))
  }

  #handleClose(code: number, reason: string): void {
    this.#socket = undefined
    this.#notify('status')
    this.missingTokenReason = isMissingToken(reason) ? reason : undefined
    if (this.missingTokenReason !== undefined) {
      this.status = 'denied'
      // Keep trying, so that the page asks for the token once the peer has been restarted with one.
      return this.#reconnectLater()
    }
    if (code === LiveCloseCode.unauthorized && this.token !== undefined) {
      // Retry without the token, because the peer might allow anonymous reads.
      this.token = undefined
      this.wasTokenRejected = true
      return this.#connect()
    }
    if (code === LiveCloseCode.unauthorized) {
      this.status = 'denied'
      return
    }
    this.status = 'lost'
    if (this.receivedAt === 0) {
      void diagnoseConnection().then((connectionError) => {
        this.connectionError = connectionError
        this.#notify('status')
      })
    }
    this.#reconnectLater()
  }

  #reconnectLater(): void {
    setTimeout(() => this.#socket ?? this.#connect(), this.#retryDelayMs)
    this.#retryDelayMs = Math.min(this.#retryDelayMs * 2, maxRetryDelayMs)
  }

  #handleMessage(message: LiveMessage): void {
    this.receivedAt = performance.now()
    for (const table of this.mirror.apply(message)) this.#notify(table)
    if (message.type === 'snapshot') {
      this.status = 'live'
      this.missingTokenReason = undefined
      this.#retryDelayMs = initialRetryDelayMs
      this.#notify('status')
      this.#notify('history')
      return
    }
    const { sample, queue, stream, missed = 0, keys } = message
    if (queue !== undefined) this.#notify('queues')
    if (sample) {
      this.#sampleQueues()
      this.#notify('history')
    }
    if (stream) {
      // Assign local IDs, because the peer's IDs start over when it restarts.
      const numbered = stream.map((entry) => ({ ...entry, id: ++this.#lastActivityId }))
      this.activity = [...this.activity, ...numbered].slice(-maxActivityEntries)
      this.missed += missed
      this.#notify('stream')
    }
    if (!keys) return
    if (keys.found) {
      this.keys.clear()
      this.matchCount = keys.found.count
      this.#hasAllKeys = keys.found.count <= maxSearchRows
    }
    for (const row of keys.set ?? []) {
      const id = keyId(row)
      this.keys.delete(id)
      this.keys.set(id, row)
    }
    for (const gone of keys.gone ?? []) this.keys.delete(keyId(gone))
    if (this.matchCount !== undefined)
      this.matchCount = this.#hasAllKeys ? this.keys.size : (keys.count ?? this.matchCount)
    for (const id of this.keys.keys()) {
      if (this.keys.size <= maxKeys) break
      this.#hasAllKeys = false
      this.keys.delete(id)
    }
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

  #notify(topic: Topic): void {
    this.#changedTopics.add(topic)
    if (this.#isNotifyScheduled) return
    this.#isNotifyScheduled = true
    requestAnimationFrame(() => {
      this.#isNotifyScheduled = false
      const changed = [...this.#changedTopics]
      this.#changedTopics.clear()
      for (const each of changed) for (const listener of this.#listeners.get(each) ?? []) listener()
    })
  }
}

/**
 * Returns a unique ID for a key and its owner (a peer or a shared data structure). NUL is a safe separator, because
 * owner names never contain it.
 */
export function keyId({ peer, key }: { readonly peer: string; readonly key: string }): string {
  return `${peer}\0${key}`
}
