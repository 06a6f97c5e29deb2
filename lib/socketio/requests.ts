import { randomBytes } from 'node:crypto'
import { MessageType } from 'socket.io-adapter'
import { outsideRequest } from '../common/async/context.js'
import { setLongTimeout, systemClock } from '../common/time/clock.js'
import { TelepathineError } from '../common/errors.js'
import type { AdapterHub, LocalServer } from './hub.js'

/** How long a request waits for responses, unless it says otherwise. As in Socket.IO's own adapters. */
export const defaultResponseTimeoutMs = 5_000
/** How long a request waits for servers that are not known yet; at most half of its time. */
const searchTimeoutMs = 1_000

/** Instead of a type of Socket.IO: the response cannot be sent. Release 1.1.0 ignores it, and times out. */
export const failedResponseType = 'failed'

/** The fields of all kinds of responses. */
export interface AdapterResponse {
  readonly requestId: string
  readonly sockets?: readonly { readonly id: string; readonly rooms: readonly string[] }[]
  readonly packet?: unknown
  readonly clientCount?: number
  /** Why the request failed; set only in a {@link failedResponse}. */
  readonly reason?: string
}

/** A request to the other servers, and its callbacks. */
export interface AdapterRequest {
  readonly type: MessageType
  readonly data: object
  readonly timeoutMs: number
  /** Called once: when each live server has responded, or with an error and the responses so far. */
  settled(error: Error | undefined, responses: readonly AdapterResponse[]): void
  /** A client of another server has acknowledged. Such a request stays until all have, or until its timeout. */
  acknowledged?(packet: unknown): void
}

interface PendingRequest {
  readonly request: AdapterRequest
  /** The servers that got the request and are still there. */
  readonly servers: Set<string>
  /** The servers that have not responded. */
  readonly missing: Set<string>
  readonly responses: AdapterResponse[]
  readonly cancelTimeout: () => void
  /** Defined while further servers may be found. */
  cancelSearch: (() => void) | undefined
  isSettled: boolean
  /** Clients that were counted and have not acknowledged. */
  unackedClients: number
}

/** The requests of one server that wait for the others. A server that is gone is not waited for. */
export class RequestTracker {
  readonly #hub: AdapterHub
  readonly #server: LocalServer
  readonly #pending = new Map<string, PendingRequest>()

  constructor(hub: AdapterHub, server: LocalServer) {
    this.#hub = hub
    this.#server = server
  }

  /** Sends a request at once, in order with other messages. Calls nothing in this turn. @throws as `hub.publish` */
  send(request: AdapterRequest): void {
    const id = randomBytes(8).toString('hex')
    const isAlone = this.#hub.isAlone(this.#server)
    if (!isAlone) this.#hub.publish(this.#server, [request.type, { ...request.data, requestId: id }])
    const uids = isAlone ? [] : this.#hub.others(this.#server)
    // unlike the timers of a peer, this one keeps the process alive for the caller
    const cancelTimeout = setLongTimeout({ after }, request.timeoutMs, () => this.#handleTimeout(id, pending))
    const pending: PendingRequest = {
      request,
      servers: new Set(uids),
      missing: new Set(uids),
      responses: [],
      cancelTimeout,
      cancelSearch: undefined,
      isSettled: false,
      unackedClients: 0,
    }
    this.#pending.set(id, pending)
    if (!isAlone) this.#search(id, pending)
    if (uids.length === 0) queueMicrotask(() => this.#settleIfComplete(id, pending))
  }

  receive(uid: string, type: MessageType | typeof failedResponseType, response: AdapterResponse): void {
    const { requestId: id } = response
    const pending = this.#pending.get(id)
    // a server that was taken for lost does not count any more
    if (pending === undefined || !pending.servers.has(uid)) return
    if (type === MessageType.BROADCAST_ACK) {
      if (--pending.unackedClients === 0 && pending.isSettled) this.#remove(id, pending)
      return pending.request.acknowledged?.(response.packet)
    }
    if (!pending.missing.delete(uid)) return
    if (type === failedResponseType) {
      const message = `another server cannot send its response: ${String(response.reason)}`
      return this.#settle(id, pending, new TelepathineError('ERR_VALUE', message))
    }
    pending.responses.push(response)
    pending.unackedClients += response.clientCount ?? 0
    this.#settleIfComplete(id, pending)
  }

  /** Lets requests end without a server that is gone. */
  handleServerLost(uid: string): void {
    for (const [id, pending] of this.#pending) {
      pending.servers.delete(uid)
      if (pending.missing.delete(uid)) this.#settleIfComplete(id, pending)
    }
  }

  /** The own server has closed, so no response arrives any more. */
  close(): void {
    for (const [id, pending] of this.#pending) {
      this.#settle(id, pending, undefined)
      this.#remove(id, pending)
    }
  }

  #search(id: string, pending: PendingRequest): void {
    const done = (): void => {
      pending.cancelSearch?.()
      this.#settleIfComplete(id, pending)
    }
    const found = (uid: string): void => {
      pending.servers.add(uid)
      pending.missing.add(uid)
    }
    const cancel = this.#hub.search(this.#server, { found, done })
    if (cancel === undefined) return
    const cancelTimer = systemClock.after(Math.min(searchTimeoutMs, pending.request.timeoutMs / 2), done)
    pending.cancelSearch = () => {
      pending.cancelSearch = undefined
      cancel()
      cancelTimer()
    }
  }

  #settleIfComplete(id: string, pending: PendingRequest): void {
    if (pending.missing.size === 0 && pending.cancelSearch === undefined) this.#settle(id, pending, undefined)
  }

  #handleTimeout(id: string, pending: PendingRequest): void {
    this.#remove(id, pending)
    if (pending.isSettled) return
    // the text of Socket.IO's own adapters
    const message = `timeout reached: missing ${pending.missing.size} responses`
    this.#settle(id, pending, new TelepathineError('ERR_TIMEOUT', message))
  }

  #settle(id: string, pending: PendingRequest, error: Error | undefined): void {
    if (pending.isSettled) return
    pending.isSettled = true
    pending.cancelSearch?.()
    if (pending.unackedClients === 0) this.#remove(id, pending)
    outsideRequest(() => pending.request.settled(error, pending.responses))
  }

  #remove(id: string, pending: PendingRequest): void {
    pending.cancelTimeout()
    this.#pending.delete(id)
  }
}

function after(ms: number, run: () => void): () => void {
  const timer = setTimeout(run, ms)
  return () => clearTimeout(timer)
}
