import { useState } from 'preact/hooks'
import type { QueueRow } from '../../http/live/protocol.js'
import type { JobSample } from '../data/feed.js'
import { count, plural, some, sortable, span } from '../data/format.js'
import { useFeed, useNow } from '../data/hooks.js'
import { Jobs } from './jobs.js'
import { List, sorted, type Column, type Sorting } from '../parts/list.js'
import { Schedules } from './schedules.js'
import { Panel, Text } from '../parts/text.js'

/** Size of the small chart of waiting jobs. */
const [width, height] = [120, 18]
/** Samples that fill its width, at least: one minute. */
const samplesMin = 30

/** The view `queues`: the jobs in the queue of this peer, and its dead letters. */
export function Queues() {
  const { mirror, jobSamples } = useFeed('queues', 'history', 'status')
  const [sorting, setSorting] = useState<Sorting>({ id: 'queue', isDown: false })
  const [chosen, setChosen] = useState<string>()
  const { queue, queues } = mirror
  const columns = columnsFor(jobSamples)
  const rows = sorted(queues.values(), columns, sorting, ({ key }) => key)
  const row = chosen === undefined ? undefined : queues.get(chosen)
  const empty =
    queue === null
      ? 'This peer has no queue.'
      : queue.silentSince === null
        ? 'No jobs yet.'
        : 'No data from the queue yet.'
  const all = plural(rows.length + (queue?.more ?? 0), 'name')
  return (
    <main class="single">
      <Panel title="Queues" note={queue?.more ? `${count(rows.length)} of ${all}` : all}>
        <QueueAlert />
        <OtherQueues rows={rows} />
        <div class="split">
          <List
            label="Jobs in the queue, by name"
            className="queues"
            rows={rows}
            keyOf={({ key }) => key}
            chosen={chosen}
            onChoose={({ key }) => setChosen(key)}
            {...{ empty, columns, sorting, onSort: setSorting }}
          />
          {row && <Jobs key={row.key} row={row} close={() => setChosen(undefined)} />}
        </div>
        <Schedules />
        <p class="hint faint">Updated once a second. A dash means that the queue engine does not report the figure.</p>
      </Panel>
    </main>
  )
}

/** Warns that the queue engine does not answer, and how old its figures are. */
function QueueAlert() {
  const { silentSince = null } = useFeed('queues').mirror.queue ?? {}
  const now = useNow()
  if (silentSince === null) return null
  const age = span(now - silentSince)
  return (
    <p class="lost">
      <span role="alert">The queue does not answer.</span> The figures are {age} old.
    </p>
  )
}

/** Warns of peers that serve the same names from another queue. */
function OtherQueues({ rows }: { readonly rows: readonly QueueRow[] }) {
  const split = rows.filter(({ otherQueues = '' }) => otherQueues !== '')
  if (split.length === 0) return null
  const peers = new Set(split.flatMap(({ otherQueues = '' }) => otherQueues.split(', ')))
  return (
    <p class="lost" role="alert">
      Another queue serves <Text of={some(split.map(({ key }) => key))} /> on <Text of={some([...peers])} />. Each queue
      has its own jobs, schedules and leaders: let all peers open the same one.
    </p>
  )
}

function columnsFor(history: ReadonlyMap<string, readonly JobSample[]>): Column<QueueRow>[] {
  const figure = (
    id: 'waiting' | 'delayed' | 'running' | 'dead' | 'unreadable',
    title: string,
    level = '',
  ): Column<QueueRow> => ({
    id,
    title,
    by: (row) => row[id] ?? -1,
    cell: (row) => {
      const value = row[id]
      if (value === null) return <span class="faint">–</span>
      return <span class={value > 0 ? level : ''}>{count(value)}</span>
    },
  })
  return [
    {
      id: 'queue',
      title: 'Job',
      by: ({ key }) => sortable(key),
      cell: ({ key, isPaused }) => (
        <button type="button" class="plain">
          <Text of={key} className="mono" />
          {isPaused && <span class="tag">paused</span>}
        </button>
      ),
    },
    figure('waiting', 'Waiting'),
    figure('delayed', 'Delayed'),
    figure('running', 'Running'),
    figure('dead', 'Dead', 'bad'),
    figure('unreadable', 'Unreadable', 'bad'),
    {
      id: 'trail',
      title: 'Waiting, recent',
      cell: ({ key }) => <Sparkline values={history.get(key)?.map(([, waiting]) => waiting) ?? []} />,
    },
  ]
}

/** A small chart, with the latest value at the right. */
function Sparkline({ values }: { readonly values: readonly number[] }) {
  const most = Math.max(...values, 0)
  const step = width / (Math.max(values.length, samplesMin) - 1)
  const points = values.map((value, i) => {
    const x = width - step * (values.length - 1 - i)
    return `${x.toFixed(1)},${(height - 1 - ((height - 2) * value) / Math.max(most, 1)).toFixed(1)}`
  })
  return (
    <svg
      class="trail"
      viewBox={`0 0 ${width} ${height}`}
      preserveAspectRatio="none"
      role="img"
      aria-label={`at most ${count(most)}`}
    >
      <polyline points={points.join(' ')} />
    </svg>
  )
}
