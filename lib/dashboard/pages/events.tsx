import { useState } from 'preact/hooks'
import { activityKinds, maxActivityEntries, type ActivityEntry, type ActivityKind } from '../../http/live/protocol.js'
import { Action, Field, SearchField } from '../components/form.js'
import { List, type Column } from '../components/list.js'
import { Panel, Text } from '../components/text.js'
import { type ActivityLog, type ActivityRow, selectActivity } from '../data/activity-log.js'
import { formatCount, formatPreciseTime } from '../data/format.js'
import { useFeed, useSharedState } from '../data/hooks.js'
import { requireText, toJSONText } from '../data/input.js'
import { request } from '../data/request.js'

/** The filter of the Events view. It is preserved while another view is open. */
export interface EventsQuery {
  readonly text: string
  readonly kinds: readonly ActivityKind[]
}

/**
 * Returns the display label for an activity kind. This is the kind's name, except that the protocol's `rumour` kind is
 * shown as "suspicion".
 */
const kindLabel = (kind: ActivityKind): string => (kind === 'rumour' ? 'suspicion' : kind)

const columns: readonly Column<ActivityEntry>[] = [
  { id: 'at', title: 'Time', cell: ({ at }) => formatPreciseTime(at) },
  {
    id: 'kind',
    title: 'Kind',
    cell: (each) => <span class={`word ${severityClass(each)}`}>{kindLabel(each.kind)}</span>,
  },
  { id: 'peer', title: 'Peer', cell: ({ peer }) => <Text of={peer} /> },
  { id: 'name', title: 'Name', cell: ({ name }) => <Text of={name} className="mono" /> },
  {
    id: 'text',
    title: 'Value',
    cell: ({ kind, text }) =>
      kind === 'rumour' ? (
        <span class="faint">
          reported by <Text of={text} />
        </span>
      ) : (
        <Text of={text} className="mono" />
      ),
  },
]

/** The Events view: a live list of all the activity that this peer sees, newest first. */
export function EventsView({
  query,
  onChange,
}: {
  readonly query: EventsQuery
  readonly onChange: (query: EventsQuery) => void
}) {
  const { items } = useFeed('stream').activity
  const [paused, setPaused] = useState<ActivityLog['items']>()
  const { text, kinds } = query
  const rows = selectActivity(paused ?? items, query)
  const isFull = (paused ?? items).filter(isEntry).length === maxActivityEntries
  const isFiltered = text !== '' || kinds.length < activityKinds.length
  const empty = isFiltered ? 'No events match the filter.' : 'No events have been received yet.'
  const togglePause = (): void => setPaused(paused ? undefined : items)
  const toggle = (kind: ActivityKind): void => {
    onChange({ text, kinds: kinds.includes(kind) ? kinds.filter((each) => each !== kind) : [...kinds, kind] })
  }
  return (
    <main class="single">
      <Panel title="Events" note={isFull ? `only the latest ${formatCount(maxActivityEntries)} are kept` : undefined}>
        <div class="bar">
          <SearchField
            label="Search events"
            placeholder="Search name or peer"
            value={text}
            onChange={(typed) => onChange({ kinds, text: typed })}
          />
          <button type="button" class="pause" aria-pressed={paused !== undefined} onClick={togglePause}>
            {paused ? `Resume${formatNewCount(paused, items, query)}` : 'Pause'}
          </button>
          <span class="kinds" role="group" aria-label="Kinds">
            {activityKinds.map((kind) => (
              <button
                key={kind}
                type="button"
                class="chip"
                aria-pressed={kinds.includes(kind)}
                onClick={() => toggle(kind)}
              >
                {kindLabel(kind)}
              </button>
            ))}
          </span>
        </div>
        <List
          label="Events, newest first"
          className="events"
          columns={columns as readonly Column<ActivityRow>[]}
          rows={rows}
          getNote={(row) => (row.kind === 'gap' ? row.text : undefined)}
          getKey={({ id }) => String(id)}
          empty={kinds.length === 0 ? 'Select at least one event kind.' : empty}
        />
        <SayForm />
      </Panel>
    </main>
  )
}

function isEntry({ kind }: { readonly kind: string }): boolean {
  return kind !== 'gap'
}

/** Formats the number of matching entries that have arrived since the view was paused. */
function formatNewCount(paused: ActivityLog['items'], items: ActivityLog['items'], query: EventsQuery): string {
  const lastId = paused.at(-1)?.id ?? 0
  const rows = selectActivity(items, query).filter(({ id }) => id > lastId)
  const count = rows.filter(isEntry).length
  const isLowerBound = count < rows.length || (items[0]?.id ?? 0) > lastId + 1
  return count === 0 ? '' : ` (${formatCount(count)}${isLowerBound ? '+' : ''} new)`
}

function SayForm() {
  const { feed } = useSharedState()
  const say = async (field: (name: string) => string): Promise<string> => {
    const event = requireText(field('event'), 'the name of an event')
    await request(feed, 'POST', ['events', event], { body: toJSONText(field('data')) })
    return `Published ${JSON.stringify(event)}.`
  }
  return (
    <Action label="Say" act={say}>
      <Field name="event" label="event" />
      <Field name="data" label="data: JSON or text" wide />
    </Action>
  )
}

function severityClass({ kind, name }: ActivityEntry): string {
  if (kind === 'peer') return name === 'dead' || name === 'alive' ? name : 'left'
  if (kind === 'rumour') return name === 'alive' ? 'alive' : name === 'dead' ? 'dead' : 'suspect'
  return kind === 'missed' || kind === 'rejected' ? 'suspect' : kind
}
