import { outsideRequest } from '../../common/async/context.js'
import { deferred, type Deferred } from '../../common/async/wait.js'
import { decodeValue, encodeValue, ownBytes } from '../../common/codec/values.js'
import { forOneCall } from '../../common/pure/borrowed.js'
import { TelepathineError } from '../../common/errors.js'
import { checkFlag } from '../../common/options.js'
import { codeOf, messageOf } from '../../common/thrown.js'
import { currentHandler } from '../../work/server/handler.js'
import type { Loaded, StoredState } from '../store/store.js'
import type { Turn } from '../turn.js'
import type { CloseReason, Entity, EntityCall } from '../types.js'
import { failed, labelOf, type Reply } from '../wire.js'
import { Draft } from './draft.js'
import type { Home } from './parts.js'
import { copyOf, frozen, isPlain, isSame } from './plain.js'
import { type Outcome, sizeOf } from './replies.js'

const readsUntilDecoded = 3
const eventBytesMax = 8 << 20
/** Most bytes of results and events that wait for one write. Beyond it, the next call waits for that write. */
const commitBytesMax = 4 << 20
/** What a call that waits for a write takes in memory, besides its result. */
const callBytes = 1_024

const strayRemedy =
  'wrap a callback that the method awaits in AsyncResource.bind(); in a timer, call the entity with { detached: true }'

/** One write of a state, with the events and results that must wait for it. */
interface Commit {
  readonly events: Uint8Array[]
  bytes: number
  /** Resolves to the failure, if there is one. */
  readonly done: Deferred<Reply | undefined>
}

/**
 * The state of an open entity. It is kept encoded, and each turn decodes a copy. So neither a failed turn nor a kept
 * reference can change it, and it reads the same before and after a move.
 *
 * Turns go on while a write is under way, and share the next one. Results and events wait for the write of the state
 * that they have seen. A failed write fails them all, and the state is not used again.
 */
export class State {
  readonly key: string
  readonly home: Home
  readonly entity: Entity = new EntityView(this)
  /** Undefined while no method or hook runs. */
  draft: Draft | undefined
  /** Whether it takes no further changes. */
  isLost = false
  /** Why the signal has aborted. */
  ending: CloseReason | undefined
  readonly #instance: { lose(): void }
  #controller: AbortController | undefined
  /** The state after the last turn, which may not be stored yet; undefined for the initial state. */
  #latest: StoredState | undefined
  #bytes: Uint8Array
  #stored: Loaded
  #writing: Commit | undefined
  #next: Commit | undefined
  #failure: Reply | undefined
  /** Reads since the last change. */
  #reads = 0
  /** The decoded state, if it is plain and is read again and again. Only copies of it leave this class. */
  #plain: unknown

  /** @throws what `state()` throws */
  constructor(home: Home, key: string, loaded: Loaded, instance: { lose(): void }) {
    this.key = key
    this.home = home
    this.#instance = instance
    this.#stored = loaded
    this.#latest = loaded.state
    this.#bytes = loaded.state?.bytes ?? this.initial()
  }

  get label(): string {
    return labelOf(this.home.host.definition.name, this.key)
  }

  get signal(): AbortSignal {
    this.#controller ??= new AbortController()
    if (this.ending !== undefined) this.#controller.abort(this.#reason())
    return this.#controller.signal
  }

  /** False for the initial state. */
  get exists(): boolean {
    return this.#latest !== undefined
  }

  get isKept(): boolean {
    return this.#latest?.isKept === true || this.#stored.state?.isKept === true
  }

  /** Resolves when all changes so far are stored, or have failed. Undefined if no write is under way. */
  get written(): Promise<unknown> | undefined {
    return (this.#next ?? this.#writing)?.done.promise
  }

  /** While too much waits for a write: resolves when there may be room for another turn. */
  get room(): Promise<unknown> | undefined {
    return ((this.#next ?? this.#writing)?.bytes ?? 0) < commitBytesMax ? undefined : this.#writing?.done.promise
  }

  isValid(): boolean {
    return !this.isLost && this.home.ownership.isValid()
  }

  /** Aborts the signal. The first reason counts. */
  end(ending: CloseReason): CloseReason {
    if (ending === 'lost') this.isLost = true
    this.ending ??= ending
    if (this.#controller !== undefined) outsideRequest(() => this.#controller?.abort(this.#reason()))
    return this.ending
  }

  /** Returns a copy of the state. */
  read(): unknown {
    if (this.#plain !== undefined) return copyOf(this.#plain)
    const value = decodeValue(this.#bytes)
    if (++this.#reads === readsUntilDecoded && isPlain(value)) this.#plain = copyOf(value)
    return value
  }

  initial(): Uint8Array {
    return this.#encode(this.home.host.definition.state(this.key))
  }

  /** Converts a state of an earlier version, as a change of the running turn. */
  async migrate(): Promise<void> {
    const draft = this.draft as Draft
    const { version, migrate } = this.home.host.definition
    const from = this.#latest?.version ?? version
    if (from === version) return
    const value = await migrate?.(decodeValue(this.#bytes), from)
    if (value === undefined) throw new TelepathineError('ERR_VALUE', 'migrate must return the state, got undefined')
    draft.copy = { value }
  }

  /** Gives a turn its draft, which {@link State.apply} or {@link State.discard} ends. */
  begin(turn: Turn): void {
    this.draft = new Draft(turn, this.#bytes)
  }

  /**
   * Begins to store the draft. If its state is refused, discards it and returns the failure.
   *
   * @throws TelepathineError `ERR_OPTION` after a stray change, and the draft must be discarded then
   */
  apply(): Reply | undefined {
    const draft = this.draft as Draft
    if (draft.isSpoiled) {
      const what = `code outside the async context of the running method has changed the state of ${this.label}`
      throw new TelepathineError('ERR_OPTION', `${what}, or read it while it could not be encoded: ${strayRemedy}`)
    }
    const failure = this.#store(draft)
    if (failure !== undefined) {
      this.discard()
      return failure
    }
    this.draft = undefined
    if (draft.events !== undefined) for (const { bytes } of draft.events) this.publish(bytes)
    const { samples } = this.home.host
    const source = draft.turn.isCall ? draft.turn.act : 'hook'
    if (typeof draft.copy?.value === 'object' && !samples.has(source)) {
      samples.set(source, { value: draft.copy.value, bytes: this.#bytes })
    }
    return undefined
  }

  /** Drops the draft. Stray events may be a timer's, so they still leave, unless they could report a dropped change. */
  discard(): void {
    const draft = this.draft as Draft
    this.draft = undefined
    if (draft.strayEventBytes === 0 || !this.isValid()) return
    if (!draft.isBlank) return this.home.endStreams(this.key)
    for (const { bytes, isStray } of draft.events ?? []) if (isStray) this.publish(bytes)
  }

  #store({ copy, base, isDeleted, isKept = this.#latest?.isKept === true }: Draft): Reply | undefined {
    const { version } = this.home.host.definition
    let bytes: Uint8Array
    try {
      const isKnown = copy === undefined || (base === this.#bytes && this.#isPlainly(copy.value))
      bytes = isKnown ? base : this.#encode(copy.value, base)
    } catch (error) {
      const code = codeOf(error) === 'ERR_TOO_LARGE' ? 'ERR_TOO_LARGE' : 'ERR_VALUE'
      const what = code === 'ERR_VALUE' ? 'cannot be encoded' : 'exceeds maxStateBytes'
      return failed(code, `the state of ${this.label} ${what}, and is unchanged: ${messageOf(error)}`)
    }
    if (!this.isValid()) return this.lostReply()
    let state = this.#latest
    if (isDeleted && bytes === base && !isKept) state = undefined
    else if (bytes !== this.#bytes || isKept !== (state?.isKept ?? false) || version !== (state?.version ?? version)) {
      state = { version, isKept, bytes }
    }
    if (state !== this.#latest) {
      try {
        if (this.#writing === undefined) this.#save(state, undefined)
        else this.#next ??= newCommit()
      } catch (error) {
        return failed('ERR_OVERLOAD', messageOf(error))
      }
      this.#latest = state
    }
    if (bytes !== this.#bytes) [this.#bytes, this.#plain, this.#reads] = [bytes, undefined, 0]
    return undefined
  }

  /** Sends an event once the present state is stored. */
  publish(event: Uint8Array): void {
    const commit = this.#next ?? this.#writing
    if (commit === undefined) return this.home.publish(this.key, event)
    commit.events.push(event)
    commit.bytes += event.length
  }

  /** The outcome of a turn that has just ended, once the present state is stored; or the failure of the write. */
  whenStored(outcome: Outcome): Outcome | Promise<Outcome> {
    const commit = this.#next ?? this.#writing
    if (commit === undefined) return this.#failure ?? outcome
    commit.bytes += callBytes + sizeOf(outcome)
    return commit.done.promise.then((failure) => failure ?? outcome)
  }

  lostReply(): Reply {
    return failed('ERR_PEER_LOST', `${this.label} was lost by its host; the call may have been executed`)
  }

  /** @throws TelepathineError `ERR_OVERLOAD` */
  #save(state: StoredState | undefined, commit: Commit | undefined): void {
    const { ownership } = this.home
    const saved = ownership.save(this.key, this.#stored, state)
    if (typeof saved === 'number') return this.#saved({ revision: saved, state })
    this.#writing = commit ?? newCommit()
    saved.then(
      (revision) => {
        if (revision !== undefined && ownership.isValid()) this.#saved({ revision, state })
        else this.#fail(this.lostReply())
      },
      (error) => this.#fail(failed('ERR_QUEUE', `the state of ${this.label} may not be stored: ${messageOf(error)}`)),
    )
  }

  #saved(stored: Loaded): void {
    const [commit, next] = [this.#writing, this.#next]
    if (this.#stored.state?.isKept === true && stored.state?.isKept !== true) this.home.needsKeeper = true
    this.#stored = stored
    if (commit === undefined) return
    this.#writing = this.#next = undefined
    for (const event of commit.events) this.home.publish(this.key, event)
    commit.done.resolve(undefined)
    if (next !== undefined) this.#save(this.#latest, next)
  }

  #fail(failure: Reply): void {
    this.#failure = failure
    this.#writing?.done.resolve(failure)
    this.#next?.done.resolve(failure)
    this.#writing = this.#next = undefined
    this.home.needsKeeper = true
    this.home.endStreams(this.key)
    this.#instance.lose()
  }

  #reason(): TelepathineError {
    return this.ending === 'lost' ? lostError(this.label) : new TelepathineError('ERR_STOPPED', `${this.label} closes`)
  }

  #isPlainly(value: unknown): boolean {
    return this.#plain !== undefined && isSame(this.#plain, value)
  }

  /** Returns `known` if that has the same bytes. A copy has memory of its own, as a pooled one would hold its pool. */
  #encode(value: unknown, known?: Uint8Array): Uint8Array {
    // a state that was stored under a higher limit stays readable
    const bytesMax = Math.max(this.home.host.settings.stateBytesMax, known?.length ?? 0)
    const bytes = forOneCall(encodeValue(value, bytesMax))
    return known !== undefined && Buffer.compare(bytes, known) === 0 ? known : new Uint8Array(bytes)
  }
}

export function lostError(label: string): TelepathineError {
  return new TelepathineError('ERR_PEER_LOST', `${label} may have another owner`)
}

function newCommit(): Commit {
  return { events: [], bytes: 0, done: deferred() }
}

/** The `entity` of methods and hooks. All turns share this object, because programs use it as the key of a WeakMap. */
class EntityView implements Entity {
  readonly #state: State

  constructor(state: State) {
    this.#state = state
  }

  get key(): string {
    return this.#state.key
  }

  get state(): unknown {
    const { draft } = this.#state
    if (draft !== undefined && draft.turn === currentHandler()) {
      return (draft.copy ??= { value: draft.isDeleted ? decodeValue(draft.base) : this.#state.read() }).value
    }
    const refuse = (): never => this.#refuse('change the state')
    return draft === undefined ? frozen(this.#state.read(), refuse) : draft.snapshot(refuse)
  }

  set state(value: unknown) {
    const draft = this.#ownDraft() ?? this.#refuse('change the state')
    draft.copy = { value }
  }

  get signal(): AbortSignal {
    return this.#state.signal
  }

  get token(): number {
    return this.#state.home.ownership.token
  }

  get call(): EntityCall | undefined {
    return this.#ownDraft()?.turn.call
  }

  emit(event: unknown): void {
    const { draft, home, key } = this.#state
    // an event is sent as a byte string, whose header takes five bytes
    const bytes = ownBytes(encodeValue(event, Math.min(eventBytesMax, home.host.maxPayloadBytes - 5)))
    if (draft === undefined) {
      if (this.#state.isValid()) this.#state.publish(bytes)
      return
    }
    const isStray = draft.turn !== currentHandler()
    const total = (isStray ? draft.strayEventBytes : draft.eventBytes) + bytes.length
    if (total > eventBytesMax) {
      if (isStray) {
        // listeners learn of the gap, and must get no earlier event after that
        draft.events = draft.events?.filter((each) => !each.isStray)
        draft.strayEventBytes = 0
        return home.endStreams(key)
      }
      const message = `the events of one call must have at most ${eventBytesMax} bytes, got ${total}`
      throw new TelepathineError('ERR_TOO_LARGE', message)
    }
    if (isStray) draft.strayEventBytes = total
    else draft.eventBytes = total
    ;(draft.events ??= []).push({ bytes, isStray })
  }

  keepOpen(isKept = true): void {
    const draft = this.#ownDraft() ?? this.#refuse('call keepOpen()')
    draft.isKept = checkFlag('the argument of keepOpen()', isKept)
  }

  delete(): void {
    const draft = this.#ownDraft() ?? this.#refuse('call delete()')
    draft.base = this.#state.initial()
    draft.isDeleted = true
    draft.copy = undefined
    draft.isKept = false
  }

  /** Undefined for stray code. */
  #ownDraft(): Draft | undefined {
    const { draft } = this.#state
    return draft?.turn === currentHandler() ? draft : undefined
  }

  #refuse(what: string): never {
    if (this.#state.draft !== undefined) this.#state.draft.isExposed = true
    const rule = `only a running method or hook may ${what} of ${this.#state.label}`
    throw new TelepathineError('ERR_OPTION', `${rule}: ${strayRemedy}`)
  }
}
