import type { LiveMessage, QueueState, Sample, SelfInfo, TableName, TablePatch, Tables } from './protocol.js'
import { maxSamples } from './protocol.js'

/**
 * A client-side copy of the feed's tables, kept up to date by applying its messages. It doesn't include key search
 * results or activity entries.
 */
export class Mirror {
  /** The peer that sends the feed. Undefined until the first snapshot arrives. */
  self: SelfInfo | undefined
  /** When the last message was sent, as Unix time in ms on the peer's clock. */
  at = 0
  readonly peers: Map<string, Tables['peers']> = new Map()
  readonly rumours: Map<string, Tables['rumours']> = new Map()
  readonly workers: Map<string, Tables['workers']> = new Map()
  readonly apps: Map<string, Tables['apps']> = new Map()
  readonly queues: Map<string, Tables['queues']> = new Map()
  readonly refusals: Map<string, Tables['refusals']> = new Map()
  readonly shared: Map<string, Tables['shared']> = new Map()
  readonly problems: Map<string, Tables['problems']> = new Map()
  readonly entities: Map<string, Tables['entities']> = new Map()
  /** The state of the peer's queue, or null if it has no queue. */
  queue: QueueState | null = null
  /** Up to `maxSamples` samples, oldest first. */
  history: Sample[] = []

  /** Applies a snapshot or delta from the feed. Returns the names of the tables that changed. */
  apply(message: LiveMessage): readonly TableName[] {
    this.at = message.at
    if (message.type === 'snapshot') {
      this.self = message.self
      this.queue = message.queue
      this.history = [...message.history]
      for (const name of tableNames) {
        this[name].clear()
        applyPatch<Tables[typeof name]>(this[name], { set: message.tables[name] })
      }
      return tableNames
    }
    if (message.sample) this.history = [...this.history, message.sample].slice(-maxSamples)
    if (message.queue !== undefined) this.queue = message.queue
    const { tables = {} } = message
    for (const name of tableNames) applyPatch<Tables[typeof name]>(this[name], tables[name] ?? {})
    return tableNames.filter((name) => tables[name] !== undefined)
  }
}

export const tableNames = [
  'peers',
  'rumours',
  'workers',
  'apps',
  'queues',
  'refusals',
  'shared',
  'problems',
  'entities',
] as const satisfies TableName[]

function applyPatch<Row extends { readonly key: string }>(
  rows: Map<string, Row>,
  { set = [], gone = [] }: TablePatch<Row>,
) {
  for (const change of set) rows.set(change.key, { ...rows.get(change.key), ...change } as Row)
  for (const key of gone) rows.delete(key)
}
