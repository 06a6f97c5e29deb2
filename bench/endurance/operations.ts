/** What the processes are asked to do, and what they report. */

/** A write to `keys <peer>`, `map <name>` or `counter <name>`. Each `id` is higher than all before it. */
export type Write = { id: number; table: string } & (
  | { kind: 'set'; key: string; lifetimeMs?: number }
  | { kind: 'delete'; key: string }
  | { kind: 'add'; amount: number }
  | { kind: 'clear' }
)

/** The event with the number `serial` of the process `sender`. */
export type Say = { kind: 'say'; id: number; sender: number; serial: number }

export type Call = { kind: 'call'; id: number; throws: boolean; idempotent: boolean }

/** A job whose first attempts throw. With a `token`, it is already stored, and the process only awaits its outcome. */
export type Job = { kind: 'job'; id: number; failures: number; token?: string }

export type Operation = Write | Say | Call | Job

/** Attempts of each job. */
export const maxAttempts = 3

/** The end of a call or job: the id in its result and the attempt that returned it, or an error. */
export interface Outcome {
  result?: number
  attempt?: number
  code?: string
  peer?: string | undefined
  maybeExecuted?: boolean | undefined
}

/** A line of the journal. A process writes it synchronously, so a kill does not lose it. */
export type Observation =
  | { kind: 'saw'; owner: string; id: number }
  | { kind: 'heard'; sender: number; serial: number; isIntact: boolean }
  | { kind: 'stored'; id: number; token: string }
  | { kind: 'began'; id: number; attempt: number }
  | { kind: 'ended'; id: number; outcome: Outcome }
  | { kind: 'error'; message: string }

/** The content of tables as one process reads it: ids by key, and the sum of a counter under the key `sum`. */
export type View = Record<string, Record<string, number>>

/** The value that an operation carries: about 80 bytes, and now and then too large for a datagram. */
export const valueForId = (id: number): string => `${id} `.repeat(id % 97 === 0 ? 3_000 : 12)

/** The id of an intact value, or -1. */
export function parseValueId(text: unknown): number {
  const id = typeof text === 'string' ? parseInt(text) : -1
  return text === valueForId(id) ? id : -1
}
