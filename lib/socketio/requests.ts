import { randomBytes } from 'node:crypto'
import { MessageType } from 'socket.io-adapter'
import { outsideRequest } from '../common/async/context.js'
import { afterLong, systemClock } from '../common/time/clock.js'
import { TelepathineError } from '../common/errors.js'
import type { AdapterHub, LocalServer } from './hub.js'

/** How long a request waits for responses, unless it says otherwise. As in Socket.IO's own adapters. */
export const responseMs = 5_000
/** How long a request waits for servers that are not known yet; at most half of its time. */
const searchMs = 1_000

/** Instead of a type of Socket.IO: the response cannot be sent. Release 1.1.0 ignores it, and times out. */
export const failedResponse = 'failed'

/** The fields of all kinds of responses. */
export interface Response {
  readonly requestId: string
  readonly sockets?: readonly { readonly id: string; readonly rooms: readonly string[] }[]
  readonly packet?: unknown
  readonly clientCount?: number
  /** Why the request failed; set only in a {@link failedResponse}. */
  readonly reason?: string
}

/** A request to the other servers, and its callbacks. */
export interface Request {
  readonly type: MessageType
  readonly data: object
  readonly timeoutMs: number
  /** Called once: when each live server has responded, or with an error and the responses so far. */
  settled(error: Error | undefined, responses: readonly Response[]): void
  /** A client of another server has acknowledged. Such a request stays until all have, or until its timeout. */
  acknowledged?(packet: unknown): void
}

interface OpenRequest {
  readonly request: Request
  /** The servers that got the request and are still there. */
  readonly servers: Set<string>
  /** The servers that have not responded. */
  readonly missing: Set<string>
  readonly responses: Response[]
  readonly cancelTimeout: () => void
  /** Defined while further servers may be found. */
  cancelSearch: (() => void) | undefined
  isSettled: boolean
  /** Clients that were counted and have not acknowledged. */
  clients: number
}

/** The requests of one server that wait for the others. A server that is gone is not waited for. */
export class Requests {
  readonly #hub: AdapterHub
  readonly #server: LocalServer
  readonly #open = new Map<string, OpenRequest>()

  constructor(hub: AdapterHub, server: LocalServer) {
    this.#hub = hub
    this.#server = server
  }

  /** Sends a request at once, in order with other messages. Calls nothing in this turn. @throws as `hub.publish` */
  send(request: Request): void {
    const id = randomBytes(8).toString('hex')
    const isAlone = this.#hub.isAlone(this.#server)
    if (!isAlone) this.#hub.publish(this.#server, [request.type, { ...request.data, requestId: id }])
    const uids = isAlone ? [] : this.#hub.others(this.#server)
    // unlike the timers of a peer, this one keeps the process alive for the caller
    const cancelTimeout = afterLong({ after }, request.timeoutMs, () => this.#timedOut(id, open))
    const open: OpenRequest = {
      request,
      servers: new Set(uids),
      missing: new Set(uids),
      responses: [],
      cancelTimeout,
      cancelSearch: undefined,
      isSettled: false,
      clients: 0,
    }
    this.#open.set(id, open)
    if (!isAlone) this.#search(id, open)
    if (uids.length === 0) queueMicrotask(() => this.#check(id, open))
  }

  receive(uid: string, type: MessageType | typeof failedResponse, response: Response): void {
    const { requestId: id } = response
    const open = this.#open.get(id)
    // a server that was taken for lost does not count any more
    if (open === undefined || !open.servers.has(uid)) return
    if (type === MessageType.BROADCAST_ACK) {
      if (--open.clients === 0 && open.isSettled) this.#remove(id, open)
      return open.request.acknowledged?.(response.packet)
    }
    if (!open.missing.delete(uid)) return
    if (type === failedResponse) {
      const message = `another server cannot send its response: ${String(response.reason)}`
      return this.#settle(id, open, new TelepathineError('ERR_VALUE', message))
    }
    open.responses.push(response)
    open.clients += response.clientCount ?? 0
    this.#check(id, open)
  }

  /** Lets requests end without a server that is gone. */
  lost(uid: string): void {
    for (const [id, open] of this.#open) {
      open.servers.delete(uid)
      if (open.missing.delete(uid)) this.#check(id, open)
    }
  }

  /** The own server has closed, so no response arrives any more. */
  close(): void {
    for (const [id, open] of this.#open) {
      this.#settle(id, open, undefined)
      this.#remove(id, open)
    }
  }

  #search(id: string, open: OpenRequest): void {
    const done = (): void => {
      open.cancelSearch?.()
      this.#check(id, open)
    }
    const found = (uid: string): void => {
      open.servers.add(uid)
      open.missing.add(uid)
    }
    const cancel = this.#hub.search(this.#server, { found, done })
    if (cancel === undefined) return
    const cancelTimer = systemClock.after(Math.min(searchMs, open.request.timeoutMs / 2), done)
    open.cancelSearch = () => {
      open.cancelSearch = undefined
      cancel()
      cancelTimer()
    }
  }

  #check(id: string, open: OpenRequest): void {
    if (open.missing.size === 0 && open.cancelSearch === undefined) this.#settle(id, open, undefined)
  }

  #timedOut(id: string, open: OpenRequest): void {
    this.#remove(id, open)
    if (open.isSettled) return
    // the text of Socket.IO's own adapters
    const message = `timeout reached: missing ${open.missing.size} responses`
    this.#settle(id, open, new TelepathineError('ERR_TIMEOUT', message))
  }

  #settle(id: string, open: OpenRequest, error: Error | undefined): void {
    if (open.isSettled) return
    open.isSettled = true
    open.cancelSearch?.()
    if (open.clients === 0) this.#remove(id, open)
    outsideRequest(() => open.request.settled(error, open.responses))
  }

  #remove(id: string, open: OpenRequest): void {
    open.cancelTimeout()
    this.#open.delete(id)
  }
}

function after(ms: number, run: () => void): () => void {
  const timer = setTimeout(run, ms)
  return () => clearTimeout(timer)
}
