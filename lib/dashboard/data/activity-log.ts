import { activityKinds, matchesActivity, maxActivityEntries } from '../../http/live/protocol.js'
import type { ActivityEntry, ActivityQuery, LiveDelta } from '../../http/live/protocol.js'
import { plural } from './format.js'

/** A place in the log where entries are missing. */
interface Gap {
  readonly id: number
  readonly kind: 'gap'
  readonly cause: 'overflow' | 'disconnection' | 'filter'
  /** The filter that the peer was applying. */
  readonly filter: ActivityQuery
  /** The number of entries that the peer dropped in an overflow. */
  readonly count: number
}

/** An activity entry, or a note about missing entries. */
export type ActivityRow = ActivityEntry | { readonly id: number; readonly kind: 'gap'; readonly text: string }

/** The latest `maxActivityEntries` activity entries that the page has received, and the gaps between them. */
export class ActivityLog {
  /** Oldest first. The array is replaced on each change, so a paused view can keep it. */
  items: readonly (ActivityEntry | Gap)[] = []
  #filter: ActivityQuery | undefined
  /** IDs are local, because the peer's IDs start over when it restarts. */
  #lastId = 0

  /** Records the start of a connection, which uses the given filter. */
  connect(filter: ActivityQuery): void {
    if (this.#filter) this.#addGap('disconnection')
    this.#changeFilter(filter)
  }

  apply({ missed = 0, filter, stream = [] }: LiveDelta): void {
    if (missed > 0) this.#addGap('overflow', missed)
    if (filter) this.#changeFilter(filter)
    this.#append(stream.map((entry) => ({ ...entry, id: ++this.#lastId })))
  }

  #changeFilter(filter: ActivityQuery): void {
    const previous = this.#filter
    if (previous && !(includes(previous, filter) && includes(filter, previous))) this.#addGap('filter')
    this.#filter = filter
  }

  #addGap(cause: Gap['cause'], count = 0): void {
    this.#append([{ id: ++this.#lastId, kind: 'gap', cause, filter: this.#filter ?? {}, count }])
  }

  #append(added: readonly (ActivityEntry | Gap)[]): void {
    const items = [...this.items, ...added].slice(-2 * maxActivityEntries)
    let room = maxActivityEntries
    this.items = items.slice(items.findLastIndex(({ kind }) => kind !== 'gap' && room-- === 0) + 1)
  }
}

/** Returns the entries that match a filter, and the gaps that could hide more of them, newest first. */
export function selectActivity(items: ActivityLog['items'], query: ActivityQuery): ActivityRow[] {
  const rows: ActivityRow[] = []
  for (const item of items.toReversed()) {
    if (item.kind !== 'gap') {
      if (matchesActivity(query, item)) rows.push(item)
      continue
    }
    const text = describeGap(item, query)
    const isRepeated = rows.at(-1)?.kind === 'gap' && rows.at(-1)?.text === text
    if (text !== undefined && !isRepeated) rows.push({ id: item.id, kind: 'gap', text })
  }
  return rows
}

function describeGap({ cause, filter, count }: Gap, query: ActivityQuery): string | undefined {
  if (cause === 'disconnection') return 'Entries may be missing: disconnected.'
  const wasRecorded = includes(filter, query)
  if (cause === 'filter') return wasRecorded ? undefined : 'Entries may be missing: the filter changed.'
  // The count is only true for the filter that the peer was applying.
  if (!wasRecorded || !includes(query, filter)) return 'Entries may be missing: too many arrived.'
  return `${plural(count, 'entry', 'entries')} missing: too many arrived.`
}

/** Whether every entry that matches `inner` also matches `outer`. */
function includes(outer: ActivityQuery, { text = '', kinds = activityKinds }: ActivityQuery): boolean {
  const hasKinds = kinds.every((kind) => outer.kinds?.includes(kind) ?? true)
  return hasKinds && text.toLowerCase().includes(outer.text?.toLowerCase() ?? '')
}
