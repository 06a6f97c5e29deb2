import { useEffect, useRef, useState } from 'preact/hooks'
import { activityKinds, type ActivityEntry, type ActivityKind } from '../../http/live/protocol.js'
import { Field, ActionForm } from '../components/form.js'
import { formatCount, formatPreciseTime } from '../data/format.js'
import { useFeed, useSharedState } from '../data/hooks.js'
import { List, type Column } from '../components/list.js'
import { buildPath, request, parseInput } from '../data/request.js'
import { Panel, Text } from '../components/text.js'

/** The filter of the Events view. It is preserved while another view is open. */
export interface EventsQuery {
  readonly text: string
  readonly kinds: readonly ActivityKind[]
}

/** How long to wait after the last keystroke before applying the filter. */
const debounceMs = 150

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
  const feed = useFeed('stream', 'status')
  const [paused, setPaused] = useState<{ readonly rows: readonly ActivityEntry[] }>()
  const isFirst = useRef(true)
  const { text, kinds } = query
  useEffect(() => {
    // Skip the first render, because the feed already has this filter.
    if (isFirst.current) return void (isFirst.current = false)
    const timer = setTimeout(() => feed.filter({ text, kinds }), debounceMs)
    return () => clearTimeout(timer)
  }, [feed, text, kinds])
  const wanted = text.toLowerCase()
  const rows = (paused?.rows ?? feed.activity)
    .filter(({ kind, peer, name }) => kinds.includes(kind) && `${peer} ${name}`.toLowerCase().includes(wanted))
    .reverse()
  const waiting = paused ? (feed.activity.at(-1)?.id ?? 0) - (paused.rows.at(-1)?.id ?? 0) : 0
  const togglePause = (): void => setPaused(paused ? undefined : { rows: feed.activity })
  const toggle = (kind: ActivityKind): void => {
    onChange({ text, kinds: kinds.includes(kind) ? kinds.filter((each) => each !== kind) : [...kinds, kind] })
  }
  return (
    <main class="single">
      <Panel title="Events" note={feed.missed > 0 ? `${formatCount(feed.missed)} more not shown` : undefined}>
        <div class="bar">
          <input
            type="search"
            class="search"
            placeholder="Search name or peer"
            aria-label="Search events"
            value={text}
            onInput={({ currentTarget }) => onChange({ kinds, text: currentTarget.value })}
          />
          <button type="button" class="pause" aria-pressed={paused !== undefined} onClick={togglePause}>
            {paused ? `Resume${waiting > 0 ? ` (${formatCount(waiting)} new)` : ''}` : 'Pause'}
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
          {...{ columns, rows }}
          getKey={({ id }) => String(id)}
          empty={kinds.length === 0 ? 'Select at least one event kind.' : 'No events since this page was opened.'}
        />
        <SayForm />
      </Panel>
    </main>
  )
}

function SayForm() {
  const { feed } = useSharedState()
  return (
    <ActionForm
      label="Say"
      act={(field) => request(feed, 'POST', buildPath('events', field('event')), parseInput(field('data')))}
    >
      <Field name="event" label="event" />
      <Field name="data" label="data: JSON or text" wide />
    </ActionForm>
  )
}

function severityClass({ kind, name }: ActivityEntry): string {
  if (kind === 'peer') return name === 'failed' ? 'dead' : name === 'is there' ? 'alive' : 'left'
  if (kind === 'rumour') return name === 'alive' ? 'alive' : name === 'dead' ? 'dead' : 'suspect'
  return kind === 'missed' || kind === 'rejected' ? 'suspect' : kind
}
