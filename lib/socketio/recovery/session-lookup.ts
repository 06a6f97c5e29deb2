import type { RecoveryChannel } from './channel.js'
import type { SenderPosition } from './positions.js'

/**
 * The result of a lookup that all live servers responded to. This implies that their earlier packets have either
 * arrived or been detected as gaps.
 */
export interface LookupResult {
  /** Maps each session's private ID to the server that holds it. */
  readonly holders: ReadonlyMap<string, string>
  /** The highest positions that other servers have seen for senders that don't respond or are gone. */
  readonly silent: readonly SenderPosition[]
  readonly isAlone: boolean
}

/**
 * All clients in a round get their replays in one event loop iteration, and a long one would make the server look dead.
 */
const maxSessionsPerRound = 50

/**
 * Asks all servers which of them holds a session. Concurrent lookups are batched into rounds, so that many reconnecting
 * clients cause only a few messages.
 */
export class SessionLookup {
  readonly #uid: string
  readonly #channel: RecoveryChannel
  #lastRound: Promise<LookupResult | undefined> = Promise.resolve(undefined)
  #nextRound: { readonly pids: string[]; readonly result: Promise<LookupResult | undefined> } | undefined

  /** @param hasSession whether this server holds a session, or is about to receive it */
  constructor(uid: string, channel: RecoveryChannel, hasSession: (pid: string) => boolean) {
    this.#uid = uid
    this.#channel = channel
    channel.handlers.set('survey', (pids: string[]) => pids.filter(hasSession))
  }

  /** Resolves to undefined if there is no response from a server that this one, or any other, considers alive. */
  find(pid?: string): Promise<LookupResult | undefined> {
    if (this.#nextRound === undefined || this.#nextRound.pids.length === maxSessionsPerRound) {
      const pids: string[] = []
      const isOverflow = this.#nextRound !== undefined
      const result = this.#lastRound.then((previous) => {
        if (this.#nextRound?.pids === pids) this.#nextRound = undefined
        // Queued rounds fail together, so that an unresponsive server delays them only once.
        return isOverflow && previous === undefined ? undefined : this.#queryServers(pids)
      })
      this.#nextRound = { pids, result }
      this.#lastRound = result.catch(() => undefined)
    }
    if (pid !== undefined) this.#nextRound.pids.push(pid)
    return this.#nextRound.result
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
