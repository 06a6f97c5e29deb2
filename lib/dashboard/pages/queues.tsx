import { useState } from 'preact/hooks'
import { naturalSortKey } from '../../http/live/key-order.js'
import type { QueueRow } from '../../http/live/protocol.js'
import type { JobSample } from '../data/feed.js'
import { formatCount, plural, formatList, formatAge } from '../data/format.js'
import { useFeed, useNow } from '../data/hooks.js'
import { JobSearch, JobDetails } from './job.js'
import { queuesLink, formatTotal } from '../data/queue-health.js'
import { defaultJobState, JobNamePanel } from './jobs.js'
import { List, sortRows, type Column, type Sorting } from '../components/list.js'
import { ScheduleList } from './schedules.js'
import { Panel, Text } from '../components/text.js'

/** Size of the sparkline that shows the number of waiting jobs. */
const [width, height] = [120, 18]
/** The sparkline's width always represents at least this many samples, which cover one minute. */
const minSparklineSamples = 30
const emptyQueueRow = {
  waiting: 0,
  delayed: 0,
  running: 0,
  dead: 0,
  unreadable: 0,
  isPaused: false,
  perSecond: null,
  concurrency: null,
  groupConcurrency: null,
  otherQueues: '',
  workerCount: 0,
  workerNames: '',
  isUnserved: false,
  oldestDueAt: null,
  atLeast: '',
}

/**
 * The Queues view, which shows the jobs and dead letters in this peer's queue. `query` selects a job name or a single
 * job.
 */
export function QueuesView({ query }: { readonly query: URLSearchParams }) {
  const { mirror, jobSamples } = useFeed('queues', 'history', 'status')
  const [sorting, setSorting] = useState<Sorting>({ id: 'queue', isDescending: false })
  const [chosen, state, token] = ['name', 'state', 'token'].map((field) => query.get(field) ?? undefined)
  const close = (): void => location.assign(queuesLink())
  const { queue, queues } = mirror
  const columns = buildColumns(jobSamples, useNow())
  const rows = sortRows(queues.values(), columns, sorting, ({ key }) => key)
  // A job name with no jobs or workers has no row. Use an empty one, because its finished jobs can still be listed.
  const row =
    chosen === undefined || queue === null ? undefined : (queues.get(chosen) ?? { ...emptyQueueRow, key: chosen })
  const empty =
    queue === null
      ? 'This peer has no queue.'
      : queue.silentSince === null
        ? 'No jobs yet.'
        : 'No data from the queue yet.'
  const all = plural(rows.length + (queue?.more ?? 0), 'job name')
  return (
    <main class="single">
      <Panel title="Queues" note={queue?.more ? `${formatCount(rows.length)} of ${all}` : all}>
        <QueueAlert />
        <SplitQueueAlert rows={rows} />
        {queue !== null && <JobSearch />}
        <div class="split">
          <div class="overview">
            <List
              label="Jobs in the queue, by name"
              className="queues"
              rows={rows}
              getKey={({ key }) => key}
              selectedKey={chosen}
              onSelect={(each) => location.assign(queuesLink({ name: each.key, state: defaultJobState(each) }))}
              {...{ empty, columns, sorting, onSort: setSorting }}
            />
            {queue !== null && <ScheduleList />}
          </div>
          {token === undefined ? (
            row && <JobNamePanel key={row.key} row={row} wanted={state} close={close} />
          ) : (
            <JobDetails key={token} token={token} close={close} />
          )}
        </div>
        <p class="hint faint">
          A dash means that the queue engine doesn't report the value. A plus sign means that the actual count may be
          higher.
        </p>
      </Panel>
    </main>
  )
}

/** Warns that the queue engine isn't responding, and shows how old the data is. */
function QueueAlert() {
  const { silentSince = null } = useFeed('queues').mirror.queue ?? {}
  const now = useNow()
  if (silentSince === null) return null
  const age = formatAge(now - silentSince)
  return (
    <p class="lost">
      <span role="alert">The queue is not responding.</span> The data is {age} old.
    </p>
  )
}

/** Warns about peers that serve the same job names from a different queue. */
function SplitQueueAlert({ rows }: { readonly rows: readonly QueueRow[] }) {
  const split = rows.filter(({ otherQueues }) => otherQueues !== '')
  if (split.length === 0) return null
  const peers = new Set(split.flatMap(({ otherQueues }) => otherQueues.split(', ')))
  return (
    <p class="lost" role="alert">
      A different queue is used for <Text of={formatList(split.map(({ key }) => key))} /> on{' '}
      <Text of={formatList([...peers])} />. Each queue has its own jobs, schedules and leaders, so configure all peers
      to use the same one.
    </p>
  )
}

function buildColumns(history: ReadonlyMap<string, readonly JobSample[]>, now: number): Column<QueueRow>[] {
  const countColumn = (
    id: 'waiting' | 'delayed' | 'running' | 'dead' | 'unreadable',
    title: string,
    level = '',
  ): Column<QueueRow> => ({
    id,
    title,
    sortBy: (row) => row[id] ?? -1,
    cell: (row) => {
      const value = row[id]
      if (value === null) return <span class="faint">–</span>
      return (
        <span class={value > 0 ? level : ''}>{id === 'unreadable' ? formatCount(value) : formatTotal([row], id)}</span>
      )
    },
  })
  return [
    {
      id: 'queue',
      title: 'Job',
      sortBy: ({ key }) => naturalSortKey(key),
      cell: ({ key, isPaused }) => (
        <span class="tagged">
          <button type="button" class="plain">
            <Text of={key} className="mono" />
          </button>
          {isPaused && <span class="tag">paused</span>}
        </span>
      ),
    },
    countColumn('waiting', 'Waiting'),
    countColumn('delayed', 'Delayed'),
    countColumn('running', 'Running'),
    countColumn('dead', 'Dead', 'bad'),
    countColumn('unreadable', 'Unreadable', 'bad'),
    {
      id: 'workers',
      title: 'Workers',
      sortBy: ({ workerCount }) => workerCount,
      cell: ({ workerCount, isUnserved }) => (isUnserved ? <b class="bad">none</b> : formatCount(workerCount)),
    },
    {
      id: 'oldest',
      title: 'Oldest due',
      sortBy: ({ oldestDueAt }) => now - (oldestDueAt ?? now),
      cell: ({ oldestDueAt, waiting }) =>
        oldestDueAt ? formatAge(now - oldestDueAt) : waiting > 0 && <span class="faint">–</span>,
    },
    {
      id: 'trail',
      title: 'Backlog trend',
      cell: ({ key }) => <Sparkline values={history.get(key)?.map(([, waiting]) => waiting) ?? []} />,
    },
  ]
}

/** A small line chart, with the latest value on the right. */
function Sparkline({ values }: { readonly values: readonly number[] }) {
  const peak = Math.max(...values, 0)
  const step = width / (Math.max(values.length, minSparklineSamples) - 1)
  const points = values.map((value, i) => {
    const x = width - step * (values.length - 1 - i)
    return `${x.toFixed(1)},${(height - 1 - ((height - 2) * value) / Math.max(peak, 1)).toFixed(1)}`
  })
  return (
    <svg
      class="trail"
      viewBox={`0 0 ${width} ${height}`}
      preserveAspectRatio="none"
      role="img"
      aria-label={`Peak: ${formatCount(peak)} waiting`}
    >
      <polyline points={points.join(' ')} />
    </svg>
  )
}
