import { randomBytes } from 'node:crypto'
import { aliveTimers } from '../../common/async/timers.js'
import { deferred, within } from '../../common/async/wait.js'
import type { OutcomeListener } from '../engine.js'

/** Limits of the outcomes in memory. */
const outcomesMax = 100_000
const outcomeBytesMax = 128 << 20
/** How long a mark may take to arrive. */
const markMs = 15_000

/** Message ids that begin with this are marks, which show how far a reader has read. */
export const markPrefix = 'mark '

/** Message ids that begin with this are claims. Of several with the same id, the first one counts. */
export const claimPrefix = 'claim '

/** The newest outcomes and claims that this process has read from the stream. */
export class OutcomeCache {
  readonly #keepMs: number
  readonly #known = new Map<string, { readonly bytes: Uint8Array; readonly at: number }>()
  readonly #watches = new Map<string, Set<OutcomeListener>>()
  /** Functions to call when a mark arrives. */
  readonly #marks = new Map<string, () => void>()
  #bytes = 0
  /** Whether the stream is being read again, so that outcomes may appear which were revoked later. */
  #isBehind = false
  #catchingUp: Promise<void> | undefined
  /** How many marks have been written. */
  #markCount = 0

  constructor(keepMs: number) {
    this.#keepMs = keepMs
  }

  get isWatched(): boolean {
    return this.#watches.size > 0
  }

  get(id: string): Uint8Array | undefined {
    return this.#isBehind ? undefined : this.#known.get(id)?.bytes
  }

  watch(token: string, listener: OutcomeListener): () => void {
    let listeners = this.#watches.get(token)
    if (listeners === undefined) this.#watches.set(token, (listeners = new Set()))
    listeners.add(listener)
    return () => {
      listeners.delete(listener)
      if (listeners.size === 0 && this.#watches.get(token) === listeners) this.#watches.delete(token)
    }
  }

  /** Adds a message of the stream. An empty one revokes the outcome before it. */
  add(id: string, bytes: Uint8Array): void {
    const markArrived = this.#marks.get(id)
    if (markArrived !== undefined) return markArrived()
    if (id.startsWith(markPrefix) || (id.startsWith(claimPrefix) && this.#known.has(id))) return
    this.#forget(id)
    if (bytes.length === 0) return
    this.#known.set(id, { bytes, at: Date.now() })
    this.#bytes += bytes.length
    for (const [oldest, { at }] of this.#known) {
      const isOver = this.#known.size > outcomesMax || this.#bytes > outcomeBytesMax || at < Date.now() - this.#keepMs
      if (!isOver) break
      this.#forget(oldest)
    }
    if (!this.#isBehind) this.#notify(id)
  }

  #notify(token: string): void {
    const known = this.#known.get(token)
    if (known !== undefined) for (const listener of this.#watches.get(token) ?? []) listener(known.bytes)
  }

  /**
   * Resolves when all messages have been read that are in the stream now. Writes a mark, and waits until it arrives.
   * Callers that come while a mark is on its way share the next one, as theirs may be newer than the current mark.
   */
  async catchUp(writeMark: (mark: string) => Promise<void>): Promise<void> {
    const current = this.#catchingUp
    if (current !== undefined) {
      const count = this.#markCount
      await current.catch(() => undefined)
      // another caller has written the next mark
      if (this.#markCount > count) return this.#catchingUp
    }
    this.#catchingUp ??= this.#passMark(writeMark).finally(() => (this.#catchingUp = undefined))
    return this.#catchingUp
  }

  async #passMark(writeMark: (mark: string) => Promise<void>): Promise<void> {
    this.#markCount++
    const mark = `${markPrefix}${randomBytes(9).toString('base64url')}`
    const arrival = deferred<'arrived'>()
    this.#marks.set(mark, () => arrival.resolve('arrived'))
    try {
      writeMark(mark).catch(arrival.reject)
      const hasArrived = (await within(aliveTimers, markMs, arrival.promise)) === 'arrived'
      if (!hasArrived) throw new Error(`no outcomes arrived within ${markMs} ms`)
      if (!this.#isBehind) return
      this.#isBehind = false
      for (const token of this.#watches.keys()) this.#notify(token)
    } finally {
      this.#marks.delete(mark)
    }
  }

  /** Call before the stream is read again. Nothing is known until the next mark has arrived. */
  restart(): void {
    this.#isBehind = true
    this.#known.clear()
    this.#bytes = 0
  }

  close(): void {
    this.#known.clear()
    this.#watches.clear()
  }

  #forget(id: string): void {
    const known = this.#known.get(id)
    if (known === undefined) return
    this.#known.delete(id)
    this.#bytes -= known.bytes.length
  }
}
