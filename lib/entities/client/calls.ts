import { TelepathineError } from '../../common/errors.js'
import { type Caller, stoppedError } from '../../work/client/caller.js'
import type { DispatcherParts } from '../../work/dispatcher.js'
import { CallError, RemoteError } from '../../work/errors.js'
import { currentHandler } from '../../work/server/handler.js'
import { CallTrace, mayTrace } from '../../work/tracing.js'
import { readRecord } from '../../work/wire/error-record.js'
import { pieceBytesMax } from '../../work/wire/frame.js'
import { EncodedValue } from '../../work/wire/payload.js'
import { KeyLimit } from '../key-limit.js'
import type { CallLimits } from '../options.js'
import { pauseMs } from '../pause.js'
import { Turn } from '../turn.js'
import { Answer, Ask, type CallRequest, labelOf, moved, type Reply, servicesOf, traceNameOf } from '../wire.js'
import { laneOf, type Routes } from './routes.js'
import type { Placement } from '../placement.js'

/** A request of this size fits in one message, even if its token is replaced. */
const smallBytesMax = pieceBytesMax - 16

export interface CallsDeps {
  readonly work: DispatcherParts
  readonly caller: Caller
  readonly routes: Routes
  readonly placement: Placement
  readonly type: string
  /** Returns an id that is unique in the cluster. */
  readonly newId: () => string
}

/** Calls entity methods. If an entity moves before a call starts, the call is retried on the new owner. */
export class Calls {
  readonly service: string
  readonly #deps: CallsDeps
  /** The number of pending calls for each key that must keep their order: large calls, and calls made after them. */
  readonly #ordered = new Map<string, number>()
  readonly #pending: KeyLimit
  #serial = 0

  constructor(deps: CallsDeps) {
    this.service = servicesOf(deps.type).calls
    this.#deps = deps
    this.#pending = new KeyLimit(deps.work.settings.maxPending)
  }

  get pending(): number {
    return this.#pending.total
  }

  nextSerial(): number {
    return ++this.#serial
  }

  /** @throws TelepathineError `ERR_STOPPED` */
  checkRunning(call: 'new' | 'underWay' = 'new'): void {
    const { work, caller } = this.#deps
    const { port } = work.router
    const isStray = call === 'new' && work.caller.refusesStrayCalls && currentHandler() === undefined
    if (work.caller.state === 'stopped' || isStray) {
      throw stoppedError()
    }
    if (caller.state === 'stopped') throw new TelepathineError('ERR_STOPPED', this.stoppedMessage)
    if (port.isRunning) return
    throw new TelepathineError('ERR_STOPPED', `${port.peer.name} is not running: call start() and wait for ready()`)
  }

  get stoppedMessage(): string {
    return `the entities of ${this.#deps.type} were stopped on ${this.#deps.work.router.port.peer.name}`
  }

  call(key: string, method: string, args: unknown[], limits: CallLimits): Promise<unknown> {
    const { work, type } = this.#deps
    const trace = mayTrace() ? CallTrace.of(work.router.port.name, traceNameOf(type, method), 'request') : undefined
    return trace?.follow(() => this.#call(key, method, args, limits, trace)) ?? this.#call(key, method, args, limits)
  }

  async #call(key: string, method: string, args: unknown[], limits: CallLimits, trace?: CallTrace): Promise<unknown> {
    const { timeoutMs, signal, detached } = limits
    const { work, caller, routes, placement } = this.#deps
    const { maxPending, maxPayloadBytes } = work.settings
    const { clock } = work.router.port
    this.checkRunning()
    // During shutdown, the last host only accepts calls from running methods. Other callers could delay it forever.
    if (
      routes.isLeaving &&
      placement.lastResort !== undefined &&
      !placement.hasHost &&
      !(currentHandler() instanceof Turn)
    ) {
      throw new CallError(
        'ERR_STOPPED',
        `${placement.lastResort} is stopping, and no other peer hosts ${this.#deps.type}`,
      )
    }
    if (!this.#pending.hasRoom(key, 1)) {
      const share = `${this.#pending.amountOf(key)} of them for ${labelOf(this.#deps.type, key)}`
      throw new CallError('ERR_OVERLOAD', `maxPending is ${maxPending}, got ${this.pending} calls in flight, ${share}`)
    }
    const parent = detached ? undefined : currentHandler()
    const chain = parent instanceof Turn ? [...parent.chain, (parent.id ??= this.#deps.newId())] : undefined
    const beganAt = clock.now()
    const dueAt = Math.min(beganAt + timeoutMs, parent?.dueAt ?? Infinity)
    const serial = this.nextSerial()
    const lane = laneOf(key, chain !== undefined)
    let route = routes.known(lane)
    let token = route?.token ?? 0
    const fields: CallRequest = [Ask.call, token, key, method, chain, ...args]
    // a call that waits needs a copy, as the caller may change objects meanwhile
    let request = route !== undefined && arePlain(args) ? fields : EncodedValue.of(fields, maxPayloadBytes)
    // a large input travels in pieces, which later calls would overtake unless they share its key
    const isLarge = request instanceof EncodedValue && request.bytes.length > smallBytesMax
    const select = isLarge || (this.#ordered.size > 0 && this.#ordered.has(key)) ? { key } : undefined
    if (select !== undefined) this.#countOrdered(key, 1)
    this.#pending.add(key, 1)
    try {
      for (let attempt = 1, delayMs = 0; ; attempt++) {
        let now = beganAt
        if (route === undefined || attempt > 1) {
          route = routes.known(lane) ?? (await routes.find(lane, { serial, dueAt, signal, delayMs, parent }))
          now = clock.now()
        }
        if (route.token !== token) {
          token = route.token
          const earlier = request instanceof EncodedValue ? (request.decode() as CallRequest) : request
          request = EncodedValue.of(earlier.with(1, token), maxPayloadBytes)
        }
        const timeout = dueAt - now
        if (timeout <= 0) throw new CallError('ERR_TIMEOUT', 'the call timed out before it started')
        let reply: Reply
        try {
          const options = { target: route.peer, select, timeout, signal, detached }
          reply = await caller.request<Reply>(this.service, request, options, trace?.forRequest())
        } catch (error) {
          if (!isUnreached(error)) throw this.#named(error, key, method)
          reply = moved
        }
        if (typeof reply !== 'object' || reply === null) return reply
        if (reply[0] === Answer.result) return reply[1]
        if (reply[0] !== Answer.moved) throw errorOf(reply, route.peer)
        routes.forget(lane, route)
        this.checkRunning('underWay')
        // Retries pause, because an owner that cannot open the entity would otherwise be asked in a busy loop.
        if (attempt > 1) delayMs = pauseMs(clock.now() - beganAt)
      }
    } finally {
      this.#pending.add(key, -1)
      if (select !== undefined) this.#countOrdered(key, -1)
    }
  }

  #countOrdered(key: string, change: number): void {
    const count = (this.#ordered.get(key) ?? 0) + change
    if (count === 0) this.#ordered.delete(key)
    else this.#ordered.set(key, count)
  }

  /** The error of a request, with the entity in place of the internal name of its service. */
  #named(error: unknown, key: string, method: string): unknown {
    const service = JSON.stringify(this.service)
    if (!(error instanceof CallError) || !error.message.includes(service)) return error
    const message = error.message.replace(
      service,
      () => `${method.replace('\0', '')} of ${labelOf(this.#deps.type, key)}`,
    )
    return new CallError(error.code, message, error)
  }
}

/** Whether the arguments cannot change, and leave room in one message for the other fields. */
function arePlain(args: readonly unknown[]): boolean {
  let bytes = 0
  for (const value of args) {
    if (typeof value === 'object' && value !== null) return false
    bytes += typeof value === 'string' ? 3 * value.length + 5 : 9
  }
  return bytes <= smallBytesMax / 2
}

/** Whether a request failed before it started, because its host is gone. */
export function isUnreached(error: unknown): boolean {
  if (!(error instanceof CallError) || error.maybeExecuted) return false
  return error.code === 'ERR_NO_WORKER' || error.code === 'ERR_DRAINING' || error.code === 'ERR_PEER_LOST'
}

export function errorOf(reply: Reply & { 0: typeof Answer.threw | typeof Answer.failed }, peer: string): CallError {
  if (reply[0] === Answer.failed) return new CallError(reply[1], reply[2], { peer, maybeExecuted: reply[3] })
  const cause = new RemoteError(readRecord(reply[1]), peer)
  return new CallError('ERR_HANDLER', cause.message, { peer, maybeExecuted: true, cause })
}
