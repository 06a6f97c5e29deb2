import { decodeValue, encodeValue, ownBytes } from '../../common/codec/values.js'
import { TelepathineError } from '../../common/errors.js'
import { checkFlag } from '../../common/options.js'
import { currentHandler } from '../../work/server/handler.js'
import type { Turn } from '../turn.js'
import type { Entity, EntityCall } from '../types.js'
import type { Cell } from './cell.js'

const eventBytesMax = 8 << 20

/** What an {@link OpenEntity} needs of its instance. */
export interface EntityOwner {
  /** The turn whose code runs or awaits. */
  readonly running: Turn | undefined
  readonly signal: AbortSignal
}

/** The object that methods and hooks receive. Code belongs to the running turn if it has that turn's async context. */
export class OpenEntity implements Entity {
  readonly #owner: EntityOwner
  readonly #cell: Cell

  constructor(owner: EntityOwner, cell: Cell) {
    this.#owner = owner
    this.#cell = cell
  }

  get key(): string {
    return this.#cell.key
  }

  get state(): unknown {
    const turn = this.#turn()
    if (turn === undefined) return frozen(this.#cell.read(), () => this.#outside('change the state'))
    turn.copy ??= { value: turn.initial === undefined ? this.#cell.read() : decodeValue(turn.initial) }
    return turn.copy.value
  }

  set state(value: unknown) {
    const turn = this.#turn() ?? this.#outside('change the state')
    turn.copy = { value }
  }

  get signal(): AbortSignal {
    return this.#owner.signal
  }

  get token(): number {
    return this.#cell.home.ownership.token
  }

  get call(): EntityCall | undefined {
    return this.#turn()?.call
  }

  emit(event: unknown): void {
    const { home, key } = this.#cell
    // an event is sent as bytes, which take five more
    const bytes = ownBytes(encodeValue(event, Math.min(eventBytesMax, home.host.maxPayloadBytes - 5)))
    const turn = this.#turn()
    if (turn === undefined) {
      if (this.#cell.isValid()) home.publish(key, bytes)
      return
    }
    const total = turn.eventBytes + bytes.length
    if (total > eventBytesMax) {
      const message = `the events of one call must have at most ${eventBytesMax} bytes, got ${total}`
      throw new TelepathineError('ERR_TOO_LARGE', message)
    }
    turn.eventBytes = total
    ;(turn.events ??= []).push(bytes)
  }

  keepOpen(isKept = true): void {
    const turn = this.#turn() ?? this.#outside('call keepOpen()')
    turn.isKept = checkFlag('the argument of keepOpen()', isKept)
  }

  delete(): void {
    const turn = this.#turn() ?? this.#outside('call delete()')
    turn.initial = this.#cell.initial()
    turn.copy = undefined
    turn.isKept = false
  }

  #turn(): Turn | undefined {
    const { running } = this.#owner
    return running === currentHandler() ? running : undefined
  }

  #outside(what: string): never {
    const remedy = 'from a timer or a callback, call one of its methods'
    throw new TelepathineError(
      'ERR_OPTION',
      `only a running method or hook may ${what} of ${this.#cell.label}: ${remedy}`,
    )
  }
}

/** Freezes a decoded value with all that it contains, so that a change throws instead of getting lost. */
function frozen(value: unknown, refuse: () => never): unknown {
  if (typeof value !== 'object' || value === null || ArrayBuffer.isView(value)) return value
  const isCollection = value instanceof Map || value instanceof Set
  for (const part of isCollection ? value.values() : Object.values(value)) frozen(part, refuse)
  if (isCollection) {
    for (const name of ['set', 'add', 'delete', 'clear']) Object.defineProperty(value, name, { value: refuse })
  }
  return Object.freeze(value)
}
