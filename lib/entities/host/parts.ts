import type { Clock } from '../../common/time/clock.js'
import type { Definition } from '../definition.js'
import type { EntitiesSettings } from '../options.js'
import type { Ownership } from '../store/store.js'
import type { Idlers } from './idlers.js'
import type { Pacer } from './pacer.js'

/** How long a method may go on after its abort, and how long a move or a hook may take. */
export const graceMsDefault = 30_000

/** What all entities of one host share. */
export interface HostParts {
  readonly clock: Clock
  readonly definition: Definition
  readonly settings: EntitiesSettings
  readonly maxPayloadBytes: number
  readonly maxHeldBytes: number
  /** Whether callers receive the stacks of errors. */
  readonly stacks: boolean
  readonly counts: { open: number; waiting: number; waitingBytes: number; listeners: number }
  readonly idlers: Idlers
  readonly pacer: Pacer
  /** Receives errors of hooks that no caller gets. */
  readonly report: (thrown: unknown) => void
  /** A method or hook was given up because its shard had to leave. */
  readonly aborted: () => void
}

/** A shard, as its entities see it. */
export interface Home {
  readonly host: HostParts
  readonly ownership: Ownership
  /** Whether the shard is given up, so that each entity closes after its present call. */
  readonly isClosing: boolean
  publish(key: string, event: Uint8Array): void
  /** Events of a key may be lost. */
  interrupt(key: string): void
  closed(key: string, isKept: boolean, wasOpen: boolean): void
}
