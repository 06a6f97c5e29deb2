import type { RecoveryChannel } from './channel.js'
import type { SenderPosition } from './positions.js'

/**
 * The result of a session lookup that all live servers responded to. Responses are ordered with packets, so each packet
 * that those servers sent earlier has either arrived or been detected as lost.
 */
export interface LookupResult {
  /** Maps each session's private ID to the server that holds it. */
  readonly holders: ReadonlyMap<string, string>
  /**
   * For each sender that is gone or doesn't respond to lookups, the highest sequence number that another server has
   * seen from it.
   */
  readonly silent: readonly SenderPosition[]
  readonly isAlone: boolean
}

/**
 * Maximum number of sessions looked up in one batch. Their missed packets are all replayed in one event loop iteration,
 * and blocking the event loop for too long would make the server look dead.
 */
const maxSessionsPerBatch = 50

/**
 * Finds the server that stores a client's session, by querying all servers. Concurrent lookups are batched, so that
 * many reconnecting clients cause only a few messages.
 */
export class SessionLookup {
  readonly #uid: string
  readonly #channel: RecoveryChannel
  #lastBatchResult: Promise<LookupResult | undefined> = Promise.resolve(undefined)
  #nextBatch: { readonly pids: string[]; readonly result: Promise<LookupResult | undefined> } | undefined

  /** @param hasSession whether this server holds a session, or is about to receive it */
  constructor(uid: string, channel: RecoveryChannel, hasSession: (pid: string) => boolean) {
    this.#uid = uid
    this.#channel = channel
    channel.handlers.set('survey', (pids: string[]) => pids.filter(hasSession))
  }

  /**
   * Queries all servers to find the one that stores the session with the private ID `pid`. Resolves to undefined if a
   * server doesn't respond, although this server or another one considers it alive.
   */
  find(pid?: string): Promise<LookupResult | undefined> {
    if (this.#nextBatch === undefined || this.#nextBatch.pids.length === maxSessionsPerBatch) {
      const pids: string[] = []
      const isOverflow = this.#nextBatch !== undefined
      const result = this.#lastBatchResult.then((previous) => {
        if (this.#nextBatch?.pids === pids) this.#nextBatch = undefined
        // If the previous batch of lookups failed, fail the batches queued behind it too, so that they don't each wait
        // for the same unresponsive server.
        return isOverflow && previous === undefined ? undefined : this.#queryServers(pids)
      })
      this.#nextBatch = { pids, result }
      this.#lastBatchResult = result.catch(() => undefined)
    }
    if (pid !== undefined) this.#nextBatch.pids.push(pid)
    return this.#nextBatch.result
  }

  async #queryServers(pids: readonly string[]): Promise<LookupResult | undefined> {
    const queried = this.#channel.servers
    const responses = await Promise.all(queried.map((uid) => this.#channel.request<string[]>(uid, 'survey', pids)))
    const missing = new Set([
      ...this.#channel.servers,
      ...responses.flatMap((response) => response?.status.servers ?? []),
    ])
    missing.delete(this.#uid)
    const holders = new Map<string, string>()
    const silent = new Map<string, SenderPosition>()
    queried.forEach((uid, i) => {
      const response = responses[i]
      if (response === undefined) return
      missing.delete(uid)
      for (const pid of response.body ?? []) holders.set(pid, uid)
      for (const position of response.status.silent) {
        if (position[1] > (silent.get(position[0])?.[1] ?? 0)) silent.set(position[0], position)
      }
    })
    return missing.size > 0 ? undefined : { holders, silent: [...silent.values()], isAlone: queried.length === 0 }
  }
}
