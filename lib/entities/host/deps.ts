import type { Clock } from '../../common/time/clock.js'
import type { Deadlines, Timed } from '../../common/time/deadlines.js'
import type { ClockedSlices } from '../../common/time/clocked-slices.js'
import type { HandlerRunner } from '../../work/server/runner.js'
import type { ResolvedDefinition } from '../definition.js'
import type { KeyLimit } from '../key-limit.js'
import type { EntitiesSettings } from '../options.js'
import type { Ownership } from '../store/store.js'

/** How long a method may keep running after it is aborted, and how long a move or a hook may take. */
export const defaultGraceMs = 30_000

/** What all entities of one host share. */
export interface HostDeps {
  readonly peer: string
  readonly clock: Clock
  readonly definition: ResolvedDefinition
  readonly settings: EntitiesSettings
  readonly maxPayloadBytes: number
  readonly maxHeldBytes: number
  /** Whether callers receive the stacks of errors. */
  readonly stacks: boolean
  readonly counts: { open: number; waiting: number; listeners: number }
  /** The size of the waiting calls' arguments, by key. */
  readonly heldBytes: KeyLimit
  /** The open entities, by the earliest time their idle timeout can expire. */
  readonly idleTimers: Pick<Deadlines<Timed & { closeIfIdle(): void }>, 'add' | 'remove'>
  readonly slices: ClockedSlices
  /** Knows whether methods have blocked the event loop. */
  readonly runner: Pick<HandlerRunner, 'yieldIfBlocked'>
  /** Receives errors of hooks that no caller gets. */
  readonly report: (thrown: unknown) => void
  /** Receives errors of methods, for the logger. */
  readonly logStack: (thrown: unknown) => void
  readonly warn: (cause: string, remedy: string) => void
  /** Reports that the host stopped waiting for a running method or hook. */
  readonly reportAbandoned: (what: 'method' | 'hook') => void
  /** An entity that is kept open has closed. */
  readonly onKeptEntityClosed: () => void
}

/** A shard, as its entities see it. */
export interface ShardContext {
  readonly host: HostDeps
  readonly ownership: Ownership
  /** Whether the shard is being released or was lost, in which case each entity closes after its current call. */
  readonly isClosing: boolean
  /** Whether the keeper must compare the open entities with the stored list of kept entities. */
  needsKeepOpenScan: boolean
  publish(key: string, event: Uint8Array): void
  /** Events of this key may be missing: its listeners connect again and call `onMissed`. */
  endStreams(key: string): void
  closed(key: string): void
}
