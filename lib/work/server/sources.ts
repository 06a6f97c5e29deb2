/** Sends the values of a generator, stream or other iterable that a handler has returned. */
import type { Readable } from 'node:stream'
import { isThenable } from '../../common/arguments.js'
import type { Timers } from '../../common/async/timers.js'
import { raceTimeout } from '../../common/async/wait.js'
import { TelepathineError } from '../../common/errors.js'

/**
 * How long a call keeps its slot while the generator or stream that its handler returned is being closed:
 * `closeTimeoutMs` for the cleanup, and `pendingReadTimeoutMs` for a pending read.
 */
const closeTimeoutMs = 1_000
const pendingReadTimeoutMs = 50

/** A common interface for the generators, streams and async iterables that a handler can return. */
export interface ValueSource {
  /** Whether the source is a Node.js or web stream, whose chunks are parts of a single result. */
  readonly isReadable: boolean
  /**
   * How many of the values so far are only parts of a result: any bytes, and a stream's text. A generator's strings can
   * be progress messages.
   */
  dataChunks: number
  /** How many values the source has produced. Both counts are reset if it returns a result. */
  valueCount: number
  next(): ReadResult | Promise<ReadResult>
  close(): unknown
}

/** The call that receives the values from a handler's generator or stream. */
export interface ValueSink {
  readonly signal: AbortSignal
  emit(value: unknown): unknown
  /** Copies the generator's return value before other code can change it. */
  seal?(value: unknown): unknown
}

interface ReadResult {
  readonly done?: boolean | undefined
  readonly value?: unknown
}

/** Wraps a generator, stream or async iterable that a handler returned. Returns undefined for any other value. */
export function toValueSource(value: unknown): ValueSource | undefined {
  if (typeof value !== 'object' || value === null) return undefined
  const counts = { dataChunks: 0, valueCount: 0 }
  // Use a reader, because calling `return` on a stream's iterator waits for the pending read, which might never finish.
  if (Symbol.asyncIterator in value && value instanceof ReadableStream) {
    const reader = value.getReader()
    return { isReadable: true, ...counts, next: () => reader.read(), close: () => reader.cancel() }
  }
  const iterator = getIterator(value)
  if (iterator === undefined) return undefined
  const next = (): ReadResult | Promise<ReadResult> => iterator.next()
  if (!isReadable(value)) return { isReadable: false, ...counts, next, close: () => iterator.return?.() }
  // A stream that was never read has no error listener, so an error in `destroy` would crash the process.
  return { isReadable: true, ...counts, next, close: () => value.on('error', ignore).destroy() }
}

function getIterator(value: object): Iterator<unknown> | AsyncIterator<unknown> | undefined {
  if (Symbol.asyncIterator in value) return (value as AsyncIterable<unknown>)[Symbol.asyncIterator]()
  return Object.prototype.toString.call(value) === '[object Generator]' ? (value as Iterator<unknown>) : undefined
}

function isReadable(value: Partial<Readable>): value is Readable {
  return typeof value.pipe === 'function' && typeof value.destroy === 'function' && typeof value.on === 'function'
}

/**
 * Emits the values from a source, and resolves to its return value. If the call is aborted, even in the middle of a
 * read, closes the source and rejects. The wait for the source to close is limited by the timeouts above.
 */
export async function emitSourceValues(call: ValueSink, source: ValueSource, timers: Timers): Promise<unknown> {
  const { signal } = call
  let read: Promise<ReadResult> | undefined
  let endRead: ((reason: unknown) => void) | undefined
  signal.addEventListener('abort', () => endRead?.(signal.reason))
  try {
    for (;;) {
      signal.throwIfAborted()
      const next = source.next()
      // Emit a synchronous generator's value right away, before another call's generator can reuse its buffers.
      const { done, value } = !isThenable(next)
        ? next
        : await new Promise<ReadResult>((resolve, reject) => {
            endRead = reject
            read = Promise.resolve(next)
            read.then(resolve, reject)
            if (signal.aborted) reject(signal.reason)
          })
      read = undefined
      // A generator's return value is its result, whatever it has yielded.
      if (done === true && value !== undefined) source.dataChunks = source.valueCount = 0
      if (done === true) return call.seal === undefined ? value : call.seal(value)
      if (isBytes(value) || (source.isReadable && typeof value === 'string')) source.dataChunks++
      source.valueCount++
      await call.emit(value)
    }
  } catch (error) {
    const closed = new Promise((resolve) => resolve(source.close()))
    closed.catch(ignore)
    // A generator doesn't start closing until its pending read has finished.
    const isClosing =
      read === undefined || source.isReadable || (await raceTimeout(timers, pendingReadTimeoutMs, read)) !== undefined
    if (isClosing) await raceTimeout(timers, closeTimeoutMs, closed)
    throw error
  }
}

function isBytes(chunk: unknown): boolean {
  return chunk instanceof Uint8Array || chunk instanceof ArrayBuffer
}

/**
 * Checks that a source without a return value has produced at most one value, which becomes the result.
 *
 * @throws TelepathineError `ERR_VALUE` if the last value would be only part of the result
 */
export function checkSingleResult(count: number, service: string): void {
  if (count <= 1) return
  const problem = `${JSON.stringify(service)} produced ${count} values where one result is expected`
  const remedy = 'return them as one value, such as an array, end a progress generator with return, or use stream()'
  throw new TelepathineError('ERR_VALUE', `${problem}: ${remedy}`)
}

function ignore(): void {}
