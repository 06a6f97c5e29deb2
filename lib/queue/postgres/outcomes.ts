import type { OutcomeListener } from '../engine.js'
import { unsent } from '../failures.js'
import { batched, type Call, Calls } from './calls.js'
import { isReadOnlyRefusal, orIfReadOnly } from './connection.js'
import type { Lookups } from './lookups.js'
import type { StepPart, Steps } from './steps.js'
import { bytesOf, type Hex, type StepArguments, type StepEvents } from './wire.js'

/** Most watched jobs that one step reads. */
const readsMax = 5_000

/** Reads outcomes, and watches for them: after a notice from the worker, and once a second besides. */
export class Outcomes implements StepPart {
  readonly #steps: Steps
  readonly #watches = new Map<string, Set<OutcomeListener>>()
  /** Watched jobs that may have an outcome. */
  readonly #unread = new Set<string>()
  readonly #reads = new Calls<string, Uint8Array | undefined>()
  #sent: readonly Call<string, Uint8Array | undefined>[] = []
  /** Reads without a step, as a read-only server refuses each step. */
  readonly #readAlone: (token: string) => Promise<Uint8Array | undefined>
  #hasSentWatches = false
  #isWatchingAlone = false

  constructor(steps: Steps, select: Lookups['outcomes']) {
    this.#steps = steps
    this.#readAlone = batched(select)
  }

  get isDue(): boolean {
    return this.#unread.size > 0 || !this.#reads.isEmpty
  }

  read(token: string): Promise<Uint8Array | undefined> {
    this.#steps.request()
    return orIfReadOnly(this.#reads.add(token), () => this.#readAlone(token))
  }

  /** Returns a function that ends the watch. It reads nothing yet. */
  watch(token: string, listener: OutcomeListener): () => void {
    const listeners = this.#watches.get(token) ?? new Set()
    this.#watches.set(token, listeners.add(listener))
    return () => {
      if (!listeners.delete(listener) || listeners.size > 0) return
      this.#watches.delete(token)
      this.#unread.delete(token)
    }
  }

  /** A job may have an outcome. */
  wake(token: string): void {
    if (!this.#watches.has(token)) return
    this.#unread.add(token)
    this.#steps.request()
  }

  wakeAll(): void {
    for (const token of this.#watches.keys()) this.#unread.add(token)
  }

  contribute(args: StepArguments): (events: StepEvents) => void {
    const sent = (this.#sent = this.#reads.take())
    const watched = new Set<string>()
    for (const token of this.#unread) {
      this.#unread.delete(token)
      if (watched.add(token).size === readsMax) break
    }
    this.#hasSentWatches = watched.size > 0
    args.reads = [...watched, ...sent.map(({ item }) => item)]
    return ({ outcome = [], settled = [] }) => {
      const found = new Map(outcome)
      this.#reads.putBack(sent.filter(({ item }) => found.get(item) === null))
      for (const { item, resolve } of sent) {
        const hex = found.get(item)
        if (hex !== null) resolve(hex === undefined ? undefined : bytesOf(hex))
      }
      for (const token of watched) this.#report(token, found.get(token))
      if (this.#watches.size === 0) return
      // this process has sent the outcomes of the jobs that the step has settled
      const stored = new Map(args.changes?.map((change) => [change.token, 'outcome' in change ? change.outcome : null]))
      for (const [token] of settled) if (!watched.has(token)) this.#report(token, stored.get(token))
    }
  }

  failed(error: unknown): void {
    this.#reads.fail(this.#sent, unsent(error))
    if (isReadOnlyRefusal(error) && this.#hasSentWatches && !this.#isWatchingAlone) void this.#watchAlone()
  }

  /** Reads all watched jobs, as a replica still receives outcomes. After a failure, the next look tries again. */
  async #watchAlone(): Promise<void> {
    this.#isWatchingAlone = true
    this.#unread.clear()
    const reads = Array.from(this.#watches, async ([token, listeners]) => {
      const outcome = await this.#readAlone(token)
      if (outcome !== undefined) for (const listener of listeners) listener(outcome)
    })
    await Promise.allSettled(reads)
    this.#isWatchingAlone = false
  }

  #report(token: string, outcome: Hex | null | undefined): void {
    if (outcome === null) this.wake(token)
    else if (outcome !== undefined) for (const listener of this.#watches.get(token) ?? []) listener(bytesOf(outcome))
  }
}
