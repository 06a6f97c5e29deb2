import { once } from 'node:events'
import { Readable } from 'node:stream'
import type { Call } from '../../../lib/work/index.js'
import type { CallHost } from './host.js'
import type { HandlerBehavior } from './plan.js'

export type CallInput = readonly [id: number, behaviour: HandlerBehavior, value: unknown]

/** One value from a streaming handler. */
export interface Chunk {
  readonly place: number
  readonly value: unknown
}

/**
 * A test program's call handlers. Each call's input specifies how the handler behaves, and contains the value to echo.
 */
export class CallHandlers {
  /** Number of handlers that are waiting for a timer. */
  sleepingCount = 0
  /**
   * Number of iterators and `Readable` streams that handlers have returned, and that haven't finished or been closed
   * yet.
   */
  openStreamCount = 0
  mayBlock = true
  maySleep = true
  readonly #host: CallHost

  constructor(host: CallHost) {
    this.#host = host
  }

  readonly echo = async ([id, behaviour, value]: CallInput, call: Call): Promise<unknown> => {
    const { takesMs, fails, blocksMs, source } = behaviour
    const host = this.#host
    host.handle({ is: 'executed', id, input: host.keep(value) })
    if (blocksMs !== undefined && this.mayBlock) {
      host.report({ is: 'stalled', ms: blocksMs })
      host.block(blocksMs)
      // In a simulation, `block` returns immediately and only delays timers and I/O. Wait for a timer, so that this
      // handler is delayed too.
      await this.#sleep(1)
    }
    if (takesMs > 0 && this.maySleep) await this.#sleep(takesMs)
    if (source !== undefined) return this.#streamResults(behaviour, value, call)
    if (fails) throw new Error('failed on purpose')
    return value
  }

  async #streamResults(behaviour: HandlerBehavior, value: unknown, call: Call): Promise<unknown> {
    const { source, hangs } = behaviour
    if (source === 'emit') {
      for await (const chunk of generateChunks({ ...behaviour, hangs: false }, value)) await call.emit(chunk)
      if (hangs === true && !call.signal.aborted) await once(call.signal, 'abort')
      return undefined
    }
    const chunks = generateChunks(behaviour, value)
    if (source === 'generator') return chunks
    const close = this.#trackOpenStream()
    const next = async (): Promise<IteratorResult<Chunk>> => {
      const step = await chunks.next().catch((error: unknown) => {
        close()
        throw error
      })
      if (step.done === true) close()
      return step
    }
    if (source === 'iterator') return { [Symbol.asyncIterator]: () => ({ next, return: close }) }
    const read = (): void => {
      next().then(
        (step) => readable.push(step.value ?? null),
        (error: Error) => readable.destroy(error),
      )
    }
    const readable: Readable = new Readable({ objectMode: true, read }).on('close', close)
    return readable
  }

  /** Increments `openStreamCount`, and returns an idempotent function that decrements it again. */
  #trackOpenStream(): () => void {
    let isOpen = true
    this.openStreamCount++
    return () => {
      if (isOpen) this.openStreamCount--
      isOpen = false
    }
  }

  async #sleep(ms: number): Promise<void> {
    this.sleepingCount++
    await new Promise<void>((resolve) => this.#host.after(ms, resolve))
    this.sleepingCount--
  }
}

async function* generateChunks({ chunks = 0, hangs, fails }: HandlerBehavior, value: unknown): AsyncGenerator<Chunk> {
  for (let place = 0; place < chunks; place++) yield { place, value }
  if (hangs === true) await new Promise(() => undefined)
  if (fails) throw new Error('failed on purpose')
}
