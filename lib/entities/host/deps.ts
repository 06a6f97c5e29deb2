import type { Clock } from '../../common/time/clock.js'
import type { Deadlines, DeadlineItem } from '../../common/time/deadlines.js'
import type { ClockedSlices } from '../../common/time/clocked-slices.js'
import type { HandlerRunner } from '../../work/server/runner.js'
import type { ResolvedDefinition } from '../definition.js'
import type { KeyLimit } from '../key-limit.js'
import type { EntitiesSettings } from '../options.js'
import type { Ownership } from '../store/store.js'

/**
 * How long a method can keep running after it is aborted, or after its shard starts moving to another host. Also the
 * time limit for a hook.
 */
export const defaultGraceMs = 30_000

/** The dependencies that all entities on one host share. */
export interface HostDeps {
  readonly peer: string
  readonly clock: Clock
  readonly definition: ResolvedDefinition
  readonly settings: EntitiesSettings
  readonly maxPayloadBytes: number
  readonly maxHeldBytes: number
  /** Whether to include stack traces in errors sent to callers. */
  readonly stacks: boolean
  readonly counts: { open: number; waiting: number; listeners: number }
  /** The total size of the arguments of waiting calls, by entity key. */
  readonly heldBytes: KeyLimit
  /** The idle timeouts of the open entities, ordered by the earliest time at which each can expire. */
  readonly idleTimers: Pick<Deadlines<DeadlineItem & { closeIfIdle(): void }>, 'add' | 'remove'>
  readonly slices: ClockedSlices
  /** Used to yield after methods have blocked the event loop. */
  readonly runner: Pick<HandlerRunner, 'yieldIfBlocked'>
  /** Reports a hook error that no caller receives. */
  readonly report: (thrown: unknown) => void
  /** Logs the stack trace of a method error. */
  readonly logStack: (thrown: unknown) => void
  /** Reports that the host stopped waiting for a running method or hook. */
  readonly reportAbandoned: (what: 'method' | 'hook') => void
  /** Called when an entity with `keepOpen()` in effect has closed. */
  readonly onKeepOpenEntityClosed: () => void
}

/** The interface through which entities access their shard. */
export interface ShardContext {
  readonly host: HostDeps
  readonly ownership: Ownership
  /** Whether the shard is being released or was lost, in which case each entity closes after its current call. */
  readonly isClosing: boolean
  /**
   * Whether `KeepOpenManager` must rescan this shard. A scan compares the shard's open entities with the stored list of
   * entities that have `keepOpen()` in effect.
   */
  needsKeepOpenScan: boolean
  publish(key: string, event: Uint8Array): void
  /**
   * Ends this key's event streams because events may have been missed. Its listeners then reconnect and call
   * `onMissed`.
   */
  endStreams(key: string): void
  handleEntityClosed(key: string): void
}
