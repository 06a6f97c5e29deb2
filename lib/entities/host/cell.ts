import { decodeValue, encodeValue } from '../../common/codec/values.js'
import { forOneCall } from '../../common/pure/borrowed.js'
import { TelepathineError } from '../../common/errors.js'
import { codeOf, messageOf } from '../../common/thrown.js'
import type { Loaded, StoredState } from '../store/store.js'
import type { Changes } from '../turn.js'
import { failed, labelOf, type Reply } from '../wire.js'
import type { Home } from './parts.js'
import { copyOf, isPlain, isSame } from './plain.js'

const readsUntilDecoded = 3

/**
 * The confirmed state of an open entity. It is kept encoded, and each turn decodes a copy. So neither a failed turn nor
 * a kept reference can change it, and it reads the same before and after a move.
 */
export class Cell {
  readonly key: string
  readonly home: Home
  isKept: boolean
  /** Whether the stored state may differ from this one. */
  isLost = false
  #bytes: Uint8Array
  /** 0 while no state is stored. */
  #revision: number
  #version: number
  /** Reads since the last change. */
  #reads = 0
  /** The decoded state, if it is plain and is read again and again. Only copies of it leave this class. */
  #plain: unknown

  /** @throws what `state()` throws */
  constructor(home: Home, key: string, { revision, state }: Loaded) {
    this.key = key
    this.home = home
    this.#bytes = state?.bytes ?? this.initial()
    this.isKept = state?.isKept ?? false
    this.#revision = revision
    this.#version = state?.version ?? home.host.definition.version
  }

  get label(): string {
    return labelOf(this.home.host.definition.name, this.key)
  }

  isValid(): boolean {
    return !this.isLost && this.home.ownership.isValid()
  }

  /** Returns a copy of the state. */
  read(): unknown {
    if (this.#plain !== undefined) return copyOf(this.#plain)
    const value = decodeValue(this.#bytes)
    if (++this.#reads === readsUntilDecoded && isPlain(value)) this.#plain = copyOf(value)
    return value
  }

  initial(): Uint8Array {
    const { definition } = this.home.host
    return this.#encode(definition.state(this.key))
  }

  /** Converts a state of an earlier version, as a change of a turn. */
  async migrate(changes: Changes): Promise<void> {
    const { version, migrate } = this.home.host.definition
    if (this.#version === version) return
    const value = await migrate?.(decodeValue(this.#bytes), this.#version)
    if (value === undefined) throw new TelepathineError('ERR_VALUE', 'migrate must return the state, got undefined')
    changes.copy = { value }
  }

  /** Stores the changes of a turn, and then sends its events. Returns the failure, if there is one. */
  commit(changes: Changes): Reply | undefined | Promise<Reply | undefined> {
    const { copy, initial, isKept = this.isKept } = changes
    const { version } = this.home.host.definition
    const base = initial ?? this.#bytes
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
    if (bytes === initial && !isKept) {
      if (this.#revision !== 0) return this.#save(changes, bytes, undefined)
      this.#replace(bytes)
    } else if (bytes !== this.#bytes || isKept !== this.isKept || version !== this.#version) {
      return this.#save(changes, bytes, { version, isKept, bytes })
    }
    return this.#publish(changes)
  }

  lostReply(): Reply {
    return failed('ERR_PEER_LOST', `${this.label} was lost by its host; the call may have been executed`)
  }

  async #save(changes: Changes, bytes: Uint8Array, state: StoredState | undefined): Promise<Reply | undefined> {
    const old = { version: this.#version, isKept: this.isKept, bytes: this.#bytes }
    const before = { revision: this.#revision, state: this.#revision === 0 ? undefined : old }
    let failure: Reply | undefined
    try {
      const revision = await this.home.ownership.save(this.key, before, state)
      if (revision !== undefined && this.isValid()) {
        this.#revision = revision
        this.#version = this.home.host.definition.version
        this.#replace(bytes)
        this.isKept = state?.isKept ?? false
        return this.#publish(changes)
      }
    } catch (error) {
      if (codeOf(error) === 'ERR_OVERLOAD') return failed('ERR_OVERLOAD', messageOf(error))
      failure = failed('ERR_QUEUE', `the state of ${this.label} may not be stored: ${messageOf(error)}`)
    }
    this.isLost = true
    this.isKept ||= state?.isKept === true
    this.home.interrupt(this.key)
    return failure ?? this.lostReply()
  }

  #isPlainly(value: unknown): boolean {
    return this.#plain !== undefined && isSame(this.#plain, value)
  }

  #replace(bytes: Uint8Array): void {
    this.#bytes = bytes
    this.#plain = undefined
    this.#reads = 0
  }

  #publish({ events }: Changes): undefined {
    if (events !== undefined) for (const event of events) this.home.publish(this.key, event)
  }

  /** Returns `known` if that has the same bytes. A copy has memory of its own, as a pooled one would hold its pool. */
  #encode(value: unknown, known?: Uint8Array): Uint8Array {
    // a state that was stored under a higher limit stays readable
    const bytesMax = Math.max(this.home.host.settings.stateBytesMax, known?.length ?? 0)
    const bytes = forOneCall(encodeValue(value, bytesMax))
    return known !== undefined && Buffer.compare(bytes, known) === 0 ? known : new Uint8Array(bytes)
  }
}
