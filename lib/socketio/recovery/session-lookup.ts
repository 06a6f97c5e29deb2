import type { RecoveryChannel } from './channel.js'
import type { Position } from './positions.js'

/** All live servers have answered. So their earlier packets have arrived, or their gaps have been found. */
export interface LookupResult {
  /** The server that holds a session, by private id. */
  readonly holders: ReadonlyMap<string, string>
  /** How far other servers have got with the packets of senders that do not answer, or are gone. */
  readonly silent: readonly Position[]
  readonly isAlone: boolean
}

/** The clients of a round get their replays in one turn. A long turn would make the server look dead. */
const maxSessionsPerRound = 50

/** Asks all servers for sessions. Callers share a round, so many returning clients cause few messages. */
export class SessionLookup {
  readonly #uid: string
  readonly #channel: RecoveryChannel
  #lastRound: Promise<LookupResult | undefined> = Promise.resolve(undefined)
  #nextRound: { readonly pids: string[]; readonly result: Promise<LookupResult | undefined> } | undefined

  /** @param holds whether this server has a session, or is about to get it */
  constructor(uid: string, channel: RecoveryChannel, hasSession: (pid: string) => boolean) {
    this.#uid = uid
    this.#channel = channel
    channel.handlers.set('survey', (pids: string[]) => pids.filter(hasSession))
  }

  /** Resolves with undefined if a server has not answered that this one or another takes for alive. */
  find(pid?: string): Promise<LookupResult | undefined> {
    if (this.#nextRound === undefined || this.#nextRound.pids.length === maxSessionsPerRound) {
      const pids: string[] = []
      const isOverflow = this.#nextRound !== undefined
      const result = this.#lastRound.then((previous) => {
        if (this.#nextRound?.pids === pids) this.#nextRound = undefined
        // queued rounds fail together, so that a silent server delays them once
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
    const silent = new Map<string, Position>()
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
