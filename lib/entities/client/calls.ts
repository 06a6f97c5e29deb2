import { TelepathineError } from '../../common/errors.js'
import { type Caller, stoppedError } from '../../work/client/caller.js'
import type { DispatcherInternals } from '../../work/dispatcher.js'
import { CallError, RemoteError } from '../../work/errors.js'
import { currentHandler } from '../../work/server/handler.js'
import { CallTrace, mayTrace } from '../../work/tracing.js'
import { readErrorRecord } from '../../work/wire/error-record.js'
import { maxFragmentBytes } from '../../work/wire/frame.js'
import { EncodedValue } from '../../work/wire/payload.js'
import { KeyLimit } from '../key-limit.js'
import { defaultCallSettings } from '../../work/options.js'
import type { CallLimits } from '../options.js'
import { getRetryDelayMs } from '../retry-delay.js'
import { Invocation } from '../invocation.js'
import {
  ReplyKind,
  RequestKind,
  type CallRequest,
  entityLabel,
  movedReply,
  type EntityReply,
  getServiceNames,
  methodTraceName,
} from '../wire.js'
import { getRouteIndex, type ShardRouter } from './routes.js'
import type { Placement } from '../placement.js'

/**
 * A request up to this size fits in one message, even if a retry replaces its shard ownership token with a longer one.
 */
const maxSmallRequestBytes = maxFragmentBytes - 16

export interface EntityCallerDeps {
  readonly work: DispatcherInternals
  readonly caller: Caller
  readonly routes: ShardRouter
  readonly placement: Placement
  readonly type: string
  /** Returns an ID that is unique in the cluster. */
  readonly newId: () => string
}

/** Calls entity methods. If an entity moves before a call starts, the call is retried on the new owner. */
export class EntityCaller {
  readonly service: string
  readonly #deps: EntityCallerDeps
  /**
   * For each entity key, the number of pending calls that use sticky routing to stay in order. These are calls with
   * large arguments, and any calls made while such a call is pending.
   */
  readonly #orderedCallsByKey = new Map<string, number>()
  readonly #pendingCalls: KeyLimit
  #serial = 0

  constructor(deps: EntityCallerDeps) {
    this.service = getServiceNames(deps.type).calls
    this.#deps = deps
    this.#pendingCalls = new KeyLimit(deps.work.settings.maxPending)
  }

  get pending(): number {
    return this.#pendingCalls.total
  }

  nextSerial(): number {
    return ++this.#serial
  }

  /** @throws TelepathineError `ERR_STOPPED` */
  checkRunning(call: 'new' | 'inFlight' = 'new'): void {
    const { work, caller } = this.#deps
    const { port } = work.router
    const isDisallowed = call === 'new' && work.caller.allowsOnlyHandlerCalls && currentHandler() === undefined
    if (work.caller.state === 'stopped' || isDisallowed) {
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
    const trace = mayTrace() ? CallTrace.of(work.router.port.name, methodTraceName(type, method), 'request') : undefined
    return trace?.runAsync(() => this.#call(key, method, args, limits, trace)) ?? this.#call(key, method, args, limits)
  }

  async #call(key: string, method: string, args: unknown[], limits: CallLimits, trace?: CallTrace): Promise<unknown> {
    const { timeoutMs, signal, detached } = limits
    const { work, caller, routes, placement } = this.#deps
    const { maxPending, maxPayloadBytes } = work.settings
    const { clock } = work.router.port
    this.checkRunning()
    // If this peer is the last host and is shutting down, accept only calls made by running entity methods. Other
    // callers could otherwise delay the shutdown forever.
    if (
      routes.isShuttingDown &&
      placement.fallbackHost !== undefined &&
      !placement.hasHost &&
      !(currentHandler() instanceof Invocation)
    ) {
      throw new CallError(
        'ERR_STOPPED',
        `${placement.fallbackHost} is stopping, and no other peer hosts ${this.#deps.type}`,
      )
    }
    if (!this.#pendingCalls.hasCapacity(key, 1)) {
      const share = `${this.#pendingCalls.getUsage(key)} of them for ${entityLabel(this.#deps.type, key)}`
      throw new CallError('ERR_OVERLOAD', `maxPending is ${maxPending}, got ${this.pending} calls in flight, ${share}`)
    }
    const parent = detached ? undefined : currentHandler()
    const chain = parent instanceof Invocation ? [...parent.chain, (parent.id ??= this.#deps.newId())] : undefined
    const startedAt = clock.now()
    const dueAt = Math.min(startedAt + timeoutMs, parent?.dueAt ?? Infinity)
    const serial = this.nextSerial()
    const routeIndex = getRouteIndex(key, chain !== undefined)
    let route = routes.getCached(routeIndex)
    let token = route?.token ?? 0
    const fields: CallRequest = [RequestKind.call, token, key, method, chain, ...args]
    // Encode the arguments now if the call may have to wait, because the caller could mutate them in the meantime.
    let request = route !== undefined && areSmallPrimitives(args) ? fields : EncodedValue.of(fields, maxPayloadBytes)
    // A large input is sent in fragments, so later calls would overtake it unless they use the same routing key.
    const isLarge = request instanceof EncodedValue && request.bytes.length > maxSmallRequestBytes
    const select =
      isLarge || (this.#orderedCallsByKey.size > 0 && this.#orderedCallsByKey.has(key)) ? { key } : undefined
    if (select !== undefined) this.#countOrderedCall(key, 1)
    this.#pendingCalls.add(key, 1)
    try {
      for (let attempt = 1, delayMs = 0; ; attempt++) {
        let now = startedAt
        if (route === undefined || attempt > 1) {
          route =
            routes.getCached(routeIndex) ?? (await routes.find(routeIndex, { serial, dueAt, signal, delayMs, parent }))
          now = clock.now()
        }
        if (route.token !== token) {
          token = route.token
          const earlier = request instanceof EncodedValue ? (request.decode() as CallRequest) : request
          request = EncodedValue.of(earlier.with(1, token), maxPayloadBytes)
        }
        const timeout = dueAt - now
        if (timeout <= 0) throw new CallError('ERR_TIMEOUT', 'the call timed out before it started')
        let reply: EntityReply
        try {
          const settings = { ...defaultCallSettings, target: route.peer, select, timeoutMs: timeout, signal, detached }
          reply = await caller.requestWithSettings<EntityReply>(this.service, request, settings, trace?.forRequest())
        } catch (error) {
          if (!isHostUnreachable(error)) throw this.#withEntityName(error, key, method)
          reply = movedReply
        }
        if (typeof reply !== 'object' || reply === null) return reply
        if (reply[0] === ReplyKind.result) return reply[1]
        if (reply[0] !== ReplyKind.moved) throw replyToError(reply, route.peer)
        routes.invalidate(routeIndex, route)
        this.checkRunning('inFlight')
        // Delay additional retries, because an owner that can't open the entity would otherwise be called in a busy
        // loop.
        if (attempt > 1) delayMs = getRetryDelayMs(clock.now() - startedAt)
      }
    } finally {
      this.#pendingCalls.add(key, -1)
      if (select !== undefined) this.#countOrderedCall(key, -1)
    }
  }

  #countOrderedCall(key: string, change: number): void {
    const count = (this.#orderedCallsByKey.get(key) ?? 0) + change
    if (count === 0) this.#orderedCallsByKey.delete(key)
    else this.#orderedCallsByKey.set(key, count)
  }

  /** Rewrites a request's error message to name the entity instead of the internal service. */
  #withEntityName(error: unknown, key: string, method: string): unknown {
    const service = JSON.stringify(this.service)
    if (!(error instanceof CallError) || !error.message.includes(service)) return error
    const message = error.message.replace(
      service,
      () => `${method.replace('\0', '')} of ${entityLabel(this.#deps.type, key)}`,
    )
    return new CallError(error.code, message, error)
  }
}

/** Whether all arguments are immutable primitives, and are small enough to fit in one message with the other fields. */
function areSmallPrimitives(args: readonly unknown[]): boolean {
  let bytes = 0
  for (const value of args) {
    if (typeof value === 'object' && value !== null) return false
    bytes += typeof value === 'string' ? 3 * value.length + 5 : 9
  }
  return bytes <= maxSmallRequestBytes / 2
}

/** Whether a request failed without having started, because its host is gone or no longer serves this entity type. */
export function isHostUnreachable(error: unknown): boolean {
  if (!(error instanceof CallError) || error.maybeExecuted) return false
  return error.code === 'ERR_NO_WORKER' || error.code === 'ERR_DRAINING' || error.code === 'ERR_PEER_LOST'
}

export function replyToError(
  reply: EntityReply & { 0: typeof ReplyKind.threw | typeof ReplyKind.failed },
  peer: string,
): CallError {
  if (reply[0] === ReplyKind.failed) return new CallError(reply[1], reply[2], { peer, maybeExecuted: reply[3] })
  const cause = new RemoteError(readErrorRecord(reply[1]), peer)
  return new CallError('ERR_HANDLER', cause.message, { peer, maybeExecuted: true, cause })
}
