/** Runs tasks in an exported handler, whose return value is the response. */
import { Readable, Stream } from 'node:stream'
import { checkSingleResult, emitSourceValues, toValueSource, type ValueSource } from '../../work/server/sources.js'
import type { TaskOrder } from '../process/child.js'
import { copyForPeer, ignore, isCancelled, postToPeer, settings, stopFileExists, toAppError } from './peer.js'

export type Handler = (input: unknown, context: { signal: AbortSignal }) => unknown

interface HandlerCall {
  readonly order: TaskOrder
  readonly gone: AbortController
  /** How many streamed values the caller hasn't accepted yet. */
  unacked: number
  resume?: (value?: unknown) => void
  /** When its generator first yielded in this iteration of the event loop. */
  blockedSince?: number | undefined
}

/** Maximum number of values that a generator can yield before its caller has accepted them. */
const maxUnackedValues = 16
/** How long a generator can run without a pause, as with `work.serve`. */
const maxBlockedMs = 100
/** A cancelled generator keeps its slot until it has closed. If that takes too long, the peer restarts the app. */
const noTimeouts = { after: () => ignore }

const calls = new Map<number, HandlerCall>()
let iterations: Promise<unknown> = Promise.resolve()

export async function runHandler(run: Handler, order: TaskOrder): Promise<void> {
  const { id, input } = order
  const call: HandlerCall = { order, gone: new AbortController(), unacked: 0 }
  const { signal } = call.gone
  calls.set(id, call)
  await waitForSeparateIteration()
  if (stopFileExists()) return
  if (isCancelled(id)) call.gone.abort()
  let hasSucceeded = false
  try {
    signal.throwIfAborted()
    let value = await run(input, { signal })
    const source = toValueSource(wrapLegacyStream(value))
    if (source) value = await (order.streams ? streamValues(call, source) : readResult(call, source, value as object))
    hasSucceeded = true
    if (!signal.aborted) postToPeer({ $telepathine: 'end', id, value })
  } catch (error) {
    // A push needs no result, so it succeeds even if that can't be serialized.
    if (hasSucceeded && order.isPush) postToPeer({ $telepathine: 'end', id })
    else if (!signal.aborted) postToPeer({ $telepathine: 'failed', id, ...toAppError(error) })
  }
  calls.delete(id)
  if (signal.aborted && settings.isSerial) postToPeer({ $telepathine: 'dropped', id })
}

export const abortHandlerCall = (id: number): void => calls.get(id)?.gone.abort()

export function cancelHandlerCall(id: number): void {
  abortHandlerCall(id)
  resumeHandlerCall(id)
  // With a concurrency of 1, don't acknowledge a cancellation until the handler has returned, because the
  // acknowledgment lets the peer send the next task.
  if (!(settings.isSerial && calls.has(id))) postToPeer({ $telepathine: 'dropped', id })
}

/** Lets a call stream one more value. */
export function resumeHandlerCall(id: number): void {
  const call = calls.get(id)
  if (call) call.unacked--
  call?.resume?.()
}

function streamValues(call: HandlerCall, source: ValueSource): Promise<unknown> {
  const emit = async (value: unknown): Promise<void> => {
    postToPeer({ $telepathine: 'yielded', id: call.order.id, value })
    if (++call.unacked >= maxUnackedValues) await new Promise((resolve) => (call.resume = resolve))
  }
  return emitSourceValues({ signal: call.gone.signal, emit }, source, noTimeouts)
}

/** Runs a source to its end for a caller that doesn't stream. Resolves to its return value, or else its last value. */
async function readResult(call: HandlerCall, source: ValueSource, iterable: object): Promise<unknown> {
  // In a job, a generator's values are progress reports, unless they are bytes.
  const hasProgress = call.order.isJob && 'throw' in iterable
  const check = (): unknown =>
    call.order.isPush || checkSingleResult(hasProgress ? source.dataChunks : source.valueCount, settings.service)
  let last: unknown
  const emit = (value: unknown): unknown => {
    // A readable stream has no return value, so there is no need to wait for its end.
    if (source.isReadable) check()
    last = keepValue(value, source.valueCount === 1)
    return yieldIfBlocked(call)
  }
  const returned = await emitSourceValues({ signal: call.gone.signal, emit }, source, noTimeouts)
  check()
  return returned === undefined ? last : returned
}

/**
 * Keeps a value that may become the result, although the source can reuse it. Copies a buffer, and the first value,
 * which may be the only one. Copying every value would make a progress generator slow.
 */
function keepValue(value: unknown, isFirst: boolean): unknown {
  // `Buffer` overrides `slice` with a method that doesn't copy.
  if (value instanceof Uint8Array) return Uint8Array.prototype.slice.call(value)
  try {
    return isFirst ? copyForPeer({ value }).value : value
  } catch {
    // The error is reported only if the value does become the result.
    return value
  }
}

/** Lets cancellations and other tasks through during a long generator. Otherwise, no callback runs during a `yield`. */
function yieldIfBlocked(call: HandlerCall): Promise<unknown> | undefined {
  if (call.blockedSince === undefined) setImmediate(() => (call.blockedSince = undefined))
  call.blockedSince ??= performance.now()
  return performance.now() - call.blockedSince > maxBlockedMs ? waitForSeparateIteration() : undefined
}

/**
 * Resolves in a separate event loop iteration for each caller, so that only one handler starts per iteration.
 * Cancellations are read between iterations, which lets the shim skip a backlog of expired tasks.
 */
function waitForSeparateIteration(): Promise<unknown> {
  return (iterations = iterations.then(() => new Promise((resolve) => setImmediate(resolve))))
}

/** Wraps readable streams from older packages, which aren't async iterable. */
function wrapLegacyStream(result: unknown): unknown {
  const stream = result as Partial<NodeJS.ReadableStream> | undefined
  const isOld = typeof stream?.pipe === 'function' && typeof stream.on === 'function' && !stream[Symbol.asyncIterator]
  // Writable streams inherit `pipe` too, and the oldest readable streams have no `readable` flag.
  const isReadable = isOld && (stream.readable ?? (stream instanceof Stream && !('write' in stream)))
  return isReadable === true ? new Readable({ objectMode: true }).wrap(result as NodeJS.ReadableStream) : result
}
