import type { RecoveryChannel } from './channel.js'
import type { Position } from './positions.js'

/** All live servers have answered. So their earlier packets have arrived, or their gaps have been found. */
export interface Survey {
  /** The server that holds a session, by private id. */
  readonly holders: ReadonlyMap<string, string>
  /** How far other servers have got with the packets of senders that do not answer, or are gone. */
  readonly silent: readonly Position[]
  readonly isAlone: boolean
}

/** The clients of a round get their replays in one turn. A long turn would make the server look dead. */
const roundMax = 50

/** Asks all servers for sessions. Callers share a round, so many returning clients cause few messages. */
export class Surveyor {
  readonly #uid: string
  readonly #channel: RecoveryChannel
  #latest: Promise<Survey | undefined> = Promise.resolve(undefined)
  #next: { readonly pids: string[]; readonly result: Promise<Survey | undefined> } | undefined

  /** @param holds whether this server has a session, or is about to get it */
  constructor(uid: string, channel: RecoveryChannel, holds: (pid: string) => boolean) {
    this.#uid = uid
    this.#channel = channel
    channel.handlers.set('survey', (pids: string[]) => pids.filter(holds))
  }

  /** Resolves with undefined if a server has not answered that this one or another takes for alive. */
  survey(pid?: string): Promise<Survey | undefined> {
    if (this.#next === undefined || this.#next.pids.length === roundMax) {
      const pids: string[] = []
      const isOverflow = this.#next !== undefined
      const result = this.#latest.then((previous) => {
        if (this.#next?.pids === pids) this.#next = undefined
        // queued rounds fail together, so that a silent server delays them once
        return isOverflow && previous === undefined ? undefined : this.#ask(pids)
      })
      this.#next = { pids, result }
      this.#latest = result.catch(() => undefined)
    }
    if (pid !== undefined) this.#next.pids.push(pid)
    return this.#next.result
  }

  async #ask(pids: readonly string[]): Promise<Survey | undefined> {
    const asked = this.#channel.servers
    const answers = await Promise.all(asked.map((uid) => this.#channel.request<string[]>(uid, 'survey', pids)))
    const missing = new Set([...this.#channel.servers, ...answers.flatMap((answer) => answer?.status.servers ?? [])])
    missing.delete(this.#uid)
    const holders = new Map<string, string>()
    const silent = new Map<string, Position>()
    asked.forEach((uid, i) => {
      const answer = answers[i]
      if (answer === undefined) return
      missing.delete(uid)
      for (const pid of answer.body ?? []) holders.set(pid, uid)
      for (const position of answer.status.silent) {
        if (position[1] > (silent.get(position[0])?.[1] ?? 0)) silent.set(position[0], position)
      }
    })
    return missing.size > 0 ? undefined : { holders, silent: [...silent.values()], isAlone: asked.length === 0 }
  }
}
