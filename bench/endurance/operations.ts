/** The operations that the processes run, and the observations that they report. */

/** A write to the table `keys <peer>`, `map <name>` or `counter <name>`. Each `id` is higher than all earlier ones. */
export type Write = { id: number; table: string } & (
  | { kind: 'set'; key: string; lifetimeMs?: number }
  | { kind: 'delete'; key: string }
  | { kind: 'add'; amount: number }
  | { kind: 'clear' }
)

/** An operation in which the process `sender` publishes its event number `serial`. */
export type PublishOperation = { kind: 'say'; id: number; sender: number; serial: number }

export type Call = { kind: 'call'; id: number; throws: boolean; idempotent: boolean }

/**
 * A job whose first `failures` attempts throw. If it has a `token`, it is already enqueued, and the process only awaits
 * its outcome.
 */
export type Job = { kind: 'job'; id: number; failures: number; token?: string }

export type Operation = Write | PublishOperation | Call | Job

/** Maximum number of attempts per job. */
export const maxAttempts = 3

/** The outcome of a call or job: either the ID in its result and the attempt that returned it, or an error. */
export interface Outcome {
  result?: number
  attempt?: number
  code?: string
  peer?: string | undefined
  maybeExecuted?: boolean | undefined
}

/**
 * Something that a child process observed, stored as a line in the soak test's journal file. It is written
 * synchronously, so that it isn't lost if the process is killed.
 */
export type Observation =
  | { kind: 'saw'; owner: string; id: number }
  | { kind: 'heard'; sender: number; serial: number; isIntact: boolean }
  | { kind: 'stored'; id: number; token: string }
  | { kind: 'began'; id: number; attempt: number }
  | { kind: 'ended'; id: number; outcome: Outcome }
  | { kind: 'error'; message: string }

/**
 * The contents of the tables as one process reads them. Each table maps keys to value IDs, except that a counter has
 * its total under the key `sum`.
 */
export type TableContents = Record<string, Record<string, number>>

/**
 * Returns the value that an operation carries. It is usually about 80 bytes, and occasionally too large for a datagram.
 */
export const valueForId = (id: number): string => `${id} `.repeat(id % 97 === 0 ? 3_000 : 12)

/** Returns the ID in a value, or -1 if the value is corrupt. */
export function parseValueId(text: unknown): number {
  const id = typeof text === 'string' ? parseInt(text) : -1
  return text === valueForId(id) ? id : -1
}
