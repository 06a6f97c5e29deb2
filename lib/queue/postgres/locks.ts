import { type Deferred, deferred } from '../../common/async/wait.js'
import type { EngineLock, LockRequest } from '../engine.js'
import type { StepPart, Steps } from './steps.js'
import { type Hex, type StepArguments, type StepEvents, toHex } from './wire.js'

interface Waiter {
  readonly id: number
  readonly name: Hex
  readonly request: LockRequest
  /** Resolves to the token; to undefined if the wait has ended. */
  readonly granted: Deferred<number | undefined>
  /** Whether the database has answered a try. */
  isTried: boolean
}

/**
 * The locks of this process. Requests wait in line in the database, and the first one takes the lock in a step of its
 * own process. A lock lasts as long as the lease of that process.
 */
export class Locks implements StepPart {
  readonly #steps: Steps
  /** The waiters for each lock, oldest first. */
  readonly #lines = new Map<Hex, Set<Waiter>>()
  readonly #toTry = new Set<Waiter>()
  /** By id. A lost lock stays, without its callback, until it is released. */
  readonly #held = new Map<number, LockRequest['lost'] | undefined>()
  /** Requests to remove, by id. Each promise resolves after one try: a look removes all that this process forgot. */
  #ended = new Map<number, Deferred<void>>()
  #sentEnded = this.#ended
  /** Why the last step has failed. */
  #failure: unknown
  #ids = 0

  constructor(steps: Steps) {
    this.#steps = steps
  }

  get isDue(): boolean {
    return this.#toTry.size > 0 || this.#ended.size > 0
  }

  async lock(request: LockRequest): Promise<EngineLock | undefined> {
    const name = toHex(request.name)
    const id = ++this.#ids
    const waiter: Waiter = { id, name, request, granted: deferred(), isTried: false }
    const giveUp = (): void => void (waiter.isTried && this.#giveUp(waiter))
    this.#lines.set(name, (this.#lines.get(name) ?? new Set()).add(waiter))
    this.#toTry.add(waiter)
    this.#steps.request()
    request.signal.addEventListener('abort', giveUp)
    const token = await waiter.granted.promise.finally(() => request.signal.removeEventListener('abort', giveUp))
    return token === undefined ? undefined : { token, release: () => this.#end(id) }
  }

  /** A lock may be free. */
  wake(name: Hex): void {
    const [first] = this.#lines.get(name) ?? []
    if (first === undefined) return
    this.#toTry.add(first)
    this.#steps.request()
  }

  loseAll(why: string): void {
    for (const id of this.#held.keys()) this.#lose(id, why)
  }

  /** Rejects all waits, and forgets all locks. */
  close(error: Error): void {
    for (const waiter of this.#waiters()) if (this.#leaveLine(waiter)) waiter.granted.reject(error)
    this.loseAll(error.message)
    this.#held.clear()
  }

  contribute(args: StepArguments, isLook: boolean): (events: StepEvents) => void {
    if (isLook) {
      args.known_locks = [...this.#held.keys(), ...this.#waiters().map(({ id }) => id)]
      for (const [first] of this.#lines.values()) this.#toTry.add(first as Waiter)
    }
    const tried = [...this.#toTry].sort((one, other) => one.id - other.id)
    const ended = (this.#sentEnded = this.#ended)
    this.#toTry.clear()
    this.#ended = new Map()
    args.ended_locks = [...ended.keys()]
    const tries = tried.map(({ id, name, request }) => ({ id, name, is_once: request.signal.aborted }))
    if (tries.length > 0) args.tried_locks = tries
    return ({ granted = [], unknown = [] }) => {
      this.#failure = undefined
      for (const [id] of unknown) this.#lose(id, 'the lease of the lock has ended')
      const tokens = new Map(granted)
      for (const waiter of tried) this.#answer(waiter, tokens.get(waiter.id))
      for (const { resolve } of ended.values()) resolve()
    }
  }

  /** A request that is in line keeps waiting, as the database may come back in time. */
  failed(error: unknown): void {
    this.#failure = error
    for (const waiter of this.#waiters()) if (!waiter.isTried && this.#leaveLine(waiter)) waiter.granted.reject(error)
    for (const { resolve } of [...this.#sentEnded.values(), ...this.#ended.values()]) resolve()
    this.#ended.clear()
  }

  #answer(waiter: Waiter, token: number | undefined): void {
    const { id, request, granted } = waiter
    waiter.isTried = true
    if (token !== undefined && this.#steps.isLeased) {
      if (!this.#leaveLine(waiter)) return
      this.#held.set(id, request.lost)
      granted.resolve(token)
    } else if (request.signal.aborted) {
      this.#giveUp(waiter)
    }
  }

  #giveUp(waiter: Waiter): void {
    if (!this.#leaveLine(waiter)) return
    const { id, granted } = waiter
    if (this.#failure !== undefined) return granted.reject(this.#failure)
    void this.#remove(id)
    granted.resolve(undefined)
  }

  async #end(id: number): Promise<void> {
    if (this.#held.delete(id)) await this.#remove(id)
  }

  #remove(id: number): Promise<void> {
    const removed = deferred()
    this.#ended.set(id, removed)
    this.#steps.request()
    return removed.promise
  }

  #lose(id: number, why: string): void {
    const lost = this.#held.get(id)
    if (lost === undefined) return
    this.#held.set(id, undefined)
    lost(why)
  }

  /** Returns whether it was waiting. */
  #leaveLine(waiter: Waiter): boolean {
    const line = this.#lines.get(waiter.name)
    this.#toTry.delete(waiter)
    if (line?.delete(waiter) !== true) return false
    if (line.size === 0) this.#lines.delete(waiter.name)
    return true
  }

  #waiters(): Waiter[] {
    return [...this.#lines.values()].flatMap((line) => [...line])
  }
}
