import type { Telepathine } from '../../../lib/telepathine.js'
import type { Dispatcher } from '../../../lib/work/index.js'
import type { Release } from '../../release.js'
import type { Happening } from '../facts.js'
import { makeValue, spoil } from '../values.js'
import type { CallCommand, CallLimits } from './plan.js'

/** What the calls need of their program and process. */
export interface CallHost {
  readonly release: Pick<Release, 'Dispatcher'>
  readonly isReleased: boolean
  after(ms: number, run: () => void): void
  block(ms: number): void
  report(happening: Happening): void
  /** Reports from a handler, and runs the command that waits for one. */
  handle(happening: Happening): void
  nextId(): number
  /** Holds on to a value, and returns its number. */
  keep(value: unknown): number
}

/** Larger buffers of a call are sent without a copy, and must stay as they are. */
const copiedBytesMax = 48 << 10
const probe = { op: 'call', shape: 'number', size: 0, count: 1, takesMs: 0, fails: false, idempotent: false } as const

/** The part of a program that makes and serves calls. */
export class CallProgram {
  readonly #host: CallHost
  readonly #work: Dispatcher
  #isSettling = false
  #begunWhileSettling = 0

  constructor(peer: Telepathine, { concurrency, queue, maxPending }: CallLimits, host: CallHost) {
    this.#host = host
    const work = (this.#work = new host.release.Dispatcher(peer, { maxPending }))
    const echo = async ([id, takesMs, fails, value]: [number, number, boolean, unknown]): Promise<unknown> => {
      if (this.#isSettling) this.#begunWhileSettling++
      host.handle({ is: 'executed', id, input: host.keep(value) })
      if (takesMs > 0) await new Promise<void>((resolve) => host.after(takesMs, resolve))
      if (fails) throw new Error('failed on purpose')
      return value
    }
    work.serve('echo', echo, { concurrency, queue })
    work.serve('probe', echo)
  }

  call(order: CallCommand): void {
    for (let i = 0; i < order.count; i++) this.#call(order)
  }

  probe(targets: readonly string[], timeout: number): void {
    for (const target of targets) this.#call({ ...probe, timeout }, target)
  }

  drain(): Promise<void> {
    return this.#work.stop()
  }

  /** The cluster begins to settle. */
  disarm(): void {
    this.#isSettling = true
  }

  /** A number that changes while calls go on. */
  sum(): number {
    return this.#begunWhileSettling
  }

  /** The cluster has settled. */
  rest(): void {
    this.#isSettling = false
  }

  #call(order: CallCommand, target?: string): void {
    const { takesMs, fails, timeout, idempotent, key } = order
    const { report } = this.#host
    const id = this.#host.nextId()
    const value = makeValue(id, order)
    const choice = target === undefined ? key !== undefined && { select: { key } } : { target }
    report({ is: 'called', id, timeoutMs: timeout, idempotent, key, isProbe: target !== undefined })
    this.#work
      .request(target === undefined ? 'echo' : 'probe', [id, takesMs, fails, value], {
        timeout,
        idempotent,
        ...choice,
      })
      .then(
        (result) => report({ is: 'answered', id, result: this.#host.keep(result) }),
        (error: unknown) => {
          const { code, maybeExecuted = false } = error as { code?: unknown; maybeExecuted?: boolean }
          report({ is: 'failed', id, code: String(code), maybeExecuted })
        },
      )
    if (order.size <= copiedBytesMax) spoil(value)
  }
}
