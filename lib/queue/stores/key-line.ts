import { describe } from '../../common/arguments.js'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import { codeOf } from '../../common/thrown.js'
import type { Clock } from '../../common/time/clock.js'
import type { EngineStores, Item, ItemChange, ItemValue } from '../engine.js'
import { factsOf, unsent } from '../failures.js'
import type { Semaphore } from '../../common/async/semaphore.js'

const log = createDebug('telepathine:queue')

/** Maximum operations and bytes per commit. A larger batch would block the event loop. */
const sharedMax = 1_000
const sharedBytesMax = 4 << 20
const conflictsMax = 1_000
/** A round that has conflicted for this long claims its key. Otherwise a process nearer the server would always win. */
const claimAfterMs = 50
/** Maximum attempts to release a claim. An attempt fails only because of an older claim. */
const releasesMax = 10

/** `get` resolves to the value, `delete` to whether there was one, and `update` to the second result of `apply`. */
export type Operation =
  | { readonly kind: 'get' | 'delete' }
  | { readonly kind: 'set'; readonly value: ItemValue | undefined }
  | {
      readonly kind: 'update'
      readonly apply: (old: ItemValue | undefined) => readonly [ItemValue | undefined, unknown]
      /** The item as the caller has read it earlier. It may be outdated. */
      readonly seen?: Item | undefined
    }

/** What the lines of one store share. */
export interface StoreDeps {
  readonly engine: EngineStores
  readonly store: string
  readonly clock: Clock
  readonly limit: Semaphore
}

interface Waiting {
  readonly operation: Operation
  readonly resolve: (result: unknown) => void
  readonly reject: (error: unknown) => void
}

type Outcome = { readonly result: unknown } | { readonly error: unknown }

/**
 * The result of applying a line's first operations to a value. Callers get it only after the engine has confirmed it.
 */
interface Draft {
  readonly value: ItemValue | undefined
  readonly outcomes: readonly Outcome[]
}

/**
 * Queues this process's operations on one key and runs them in rounds. A round applies the waiting operations in order
 * and stores only the final value. They all take effect at the time of that write, or of the read if nothing changes.
 * An operation therefore never joins a round in progress, where it could see a value from before it was called.
 */
export class KeyLine {
  /** The promise of the latest operation. */
  last: Promise<unknown> = Promise.resolve()
  readonly #deps: StoreDeps
  readonly #key: string
  #waiting: Waiting[] = []
  /** How many of the waiting operations are in the present round. */
  #count = 0
  /** How many of them are in the round's latest draft; undefined without a draft. */
  #drafted: number | undefined

  /** @param ended called when no operation is left. The line accepts no operation afterwards. */
  constructor(deps: StoreDeps, key: string, ended: () => void) {
    this.#deps = deps
    this.#key = key
    void this.last.then(() => this.#run(ended))
  }

  add(operation: Operation): Promise<unknown> {
    return (this.last = new Promise((resolve, reject) => this.#waiting.push({ operation, resolve, reject })))
  }

  async #run(ended: () => void): Promise<void> {
    const { limit } = this.#deps
    while (this.#waiting.length > 0) {
      const { operation } = this.#waiting[0] as Waiting
      const bytes = operation.kind === 'set' ? (operation.value?.bytes.length ?? 0) : 0
      this.#count = this.#waiting.length
      this.#drafted = undefined
      try {
        const turn = limit.acquire(bytes)
        if (turn !== undefined) await turn
      } catch (error) {
        this.#fail(error)
        continue
      }
      try {
        await this.#round()
      } catch (error) {
        this.#fail(error)
        // In an outage, each batch of waiting rounds would otherwise sit out another timeout.
        if (codeOf(error) === 'ERR_QUEUE' && !factsOf(error).isTransient) limit.rejectWaiting(unsent(error))
      }
      limit.release(bytes)
    }
    ended()
  }

  async #round(): Promise<void> {
    this.#count = this.#waiting.length
    const { operation } = this.#waiting[0] as Waiting
    const { kind } = operation
    if (kind === 'update' && operation.seen !== undefined && this.#count === 1) {
      const { value, outcomes } = this.#draft(operation.seen)
      // Only a write checks the revision, so an update that would change nothing has to read.
      if (!isSame(value, operation.seen)) {
        const result = await this.#change({ value, revision: operation.seen.revision })
        return result.isDone ? this.#settle(outcomes) : this.#compareAndSet(result.found)
      }
    }
    if (kind === 'set') {
      const { value, outcomes } = this.#draft(undefined)
      await this.#change({ value })
      this.#settle(outcomes)
    } else if (kind === 'delete' && this.#count === 1) {
      this.#settle([{ result: (await this.#change({ value: undefined })).isDone }])
    } else {
      const found = await this.#deps.engine.get(this.#deps.store, this.#key)
      // the first reads need not wait for the writes behind them
      let reads = 0
      while (reads < this.#count && this.#waiting[reads]?.operation.kind === 'get') reads++
      for (const { resolve } of this.#waiting.splice(0, reads)) resolve(found)
      this.#count -= reads
      if (this.#count > 0 && this.#waiting[0]?.operation.kind !== 'set') await this.#compareAndSet(found)
    }
  }

  async #compareAndSet(first: Item | undefined): Promise<void> {
    const { clock } = this.#deps
    const beganAt = Math.floor(clock.wall())
    let hasClaimed = false
    for (let found = first, conflicts = 0; conflicts < conflictsMax; conflicts++) {
      const { value, outcomes } = this.#draft(found)
      if (isSame(value, found)) {
        if (hasClaimed) await this.#release(beganAt, found)
        return this.#settle(outcomes)
      }
      // A conflict returns a value read after this point, so all operations queued so far can join the retry.
      this.#count = this.#waiting.length
      const claim = conflicts > 0 && clock.wall() - beganAt >= claimAfterMs ? beganAt : undefined
      const result = await this.#change({ value, revision: found?.revision ?? 0, claim })
      if (result.isDone) {
        // A value that replaces an expired one inherits its claim.
        if (hasClaimed && found === undefined) await this.#release(beganAt)
        return this.#settle(outcomes)
      }
      hasClaimed ||= claim !== undefined
      if (this.#deps.engine.changeInPlace !== undefined) return this.#changeInPlace()
      found = result.found
    }
    const message = `other processes changed the key ${describe(this.#key)} first, ${conflictsMax} times in a row`
    throw new TelepathineError('ERR_BUSY', `${message}: spread the updates over more keys`)
  }

  /**
   * Releases this round's claim, so that other processes don't have to wait for it to expire. Only a write to a live
   * value releases a claim, so the value is rewritten unchanged.
   */
  async #release(claim: number, known?: Item): Promise<void> {
    try {
      let found = known ?? (await this.#deps.engine.get(this.#deps.store, this.#key))
      for (let tries = 0; found !== undefined && tries < releasesMax; tries++) {
        const result = await this.#change({ value: found, revision: found.revision, claim })
        // A refusal at the same revision shows that the claim belongs to another process.
        if (result.isDone || result.found?.revision === found.revision) return
        found = result.found
      }
    } catch (error) {
      // The operations have already taken effect, and the claim expires automatically.
      log('%O', error)
    }
  }

  /**
   * Applies the operations inside the write transaction. Writers of a folder take turns, so compare-and-set would
   * always lose to a busy process.
   */
  async #changeInPlace(): Promise<void> {
    let outcomes: readonly Outcome[] = []
    this.#count = this.#waiting.length
    await this.#deps.engine.changeInPlace?.(this.#deps.store, this.#key, (found) => {
      const draft = this.#draft(found)
      outcomes = draft.outcomes
      return isSame(draft.value, found) ? undefined : { value: draft.value }
    })
    this.#settle(outcomes)
  }

  #change(change: ItemChange): ReturnType<EngineStores['change']> {
    return this.#deps.engine.change(this.#deps.store, this.#key, change)
  }

  /** Only the writes of the draft were sent. After a transient failure, the other operations get another round. */
  #fail(error: unknown): void {
    const [{ isTransient }, forUnsent] = [factsOf(error), unsent(error)]
    const kept: Waiting[] = []
    this.#waiting.splice(0, this.#count).forEach((waiting, at) => {
      if (at < (this.#drafted ?? Infinity) && waiting.operation.kind !== 'get') waiting.reject(error)
      else if (isTransient) kept.push(waiting)
      else waiting.reject(forUnsent)
    })
    this.#waiting = kept.concat(this.#waiting)
  }

  #draft(found: ItemValue | undefined): Draft {
    const outcomes: Outcome[] = []
    let value = found
    let bytes = 0
    for (const { operation } of this.#waiting.slice(0, Math.min(this.#count, sharedMax))) {
      if (operation.kind === 'update') {
        try {
          const [next, result] = operation.apply(value)
          value = next
          outcomes.push({ result })
        } catch (error) {
          outcomes.push({ error })
        }
      } else {
        outcomes.push({ result: operation.kind === 'delete' ? value !== undefined : value })
        if (operation.kind !== 'get') value = operation.kind === 'set' ? operation.value : undefined
      }
      if ((bytes += value?.bytes.length ?? 0) >= sharedBytesMax) break
    }
    this.#drafted = outcomes.length
    return { value, outcomes }
  }

  #settle(outcomes: readonly Outcome[]): void {
    this.#waiting.splice(0, outcomes.length).forEach(({ resolve, reject }, at) => {
      const outcome = outcomes[at] as Outcome
      if ('error' in outcome) reject(outcome.error)
      else resolve(outcome.result)
    })
  }
}

function isSame(one: ItemValue | undefined, other: ItemValue | undefined): boolean {
  if (one === undefined || other === undefined) return one === other
  return one.expiresAt === other.expiresAt && Buffer.compare(one.bytes, other.bytes) === 0
}
