import { useState } from 'preact/hooks'
import type { FinishedJobsPage, JobPage, QueueRow } from '../../http/live/protocol.js'
import { ThroughputChart } from '../components/charts.js'
import { BulkActions, NewestDeadLetters } from './dead-letters.js'
import { Action, useWriteAccess } from '../components/form.js'
import { formatCount, plural } from '../data/format.js'
import { useSharedState } from '../data/hooks.js'
import { usePolling } from '../data/polling.js'
import { jobStates, maxPreviewLength, type JobState } from '../components/job-item.js'
import { JobList, useHeldPage } from '../components/job-list.js'
import { countedStates, queuesLink, formatTotal } from '../data/queue-health.js'
import { request } from '../data/request.js'
import { ErrorText, SidePanel, Text } from '../components/text.js'

/** Number of jobs per page. */
const pageSize = 20

/**
 * Returns the default state tab for a job name: the first of dead, running, delayed and waiting that has jobs, or
 * running if none does.
 */
export function defaultJobState(row: QueueRow): JobState {
  return countedStates.findLast((each) => (row[each] ?? 0) > 0) ?? 'running'
}

/** The panel for one job name, with its throughput, a job list for each state, and a pause button. */
export function JobNamePanel({
  row,
  wanted,
  close,
}: {
  readonly row: QueueRow
  readonly wanted: string | undefined
  readonly close: () => void
}) {
  const { mayWrite, reason } = useWriteAccess()
  const { feed } = useSharedState()
  const { key: name, isPaused, perSecond, concurrency, groupConcurrency, workerCount: workers, workerNames } = row
  const [first] = useState(() => defaultJobState(row))
  const [cleanups, setCleanups] = useState(0)
  const state = jobStates.find((each) => each === wanted) ?? first
  const togglePause = (): Promise<void> =>
    request(feed, 'PUT', ['queues', name], { body: JSON.stringify({ isPaused: !isPaused }) })
  const tools = <Action label={isPaused ? 'Resume' : 'Pause'} about={`${name} jobs`} act={togglePause} />
  return (
    <SidePanel title={name} label="Jobs with the selected name" className="jobs" {...{ tools, close }}>
      <p class={row.isUnserved ? 'bad' : ''}>
        {workers === 0 ? (
          <>
            No peer in this cluster serves this job name with <code>durable: true</code>.
          </>
        ) : (
          <>
            {plural(workers, 'worker')}: <Text of={workerNames} />
            {workers > workerNames.split(', ').length && ', …'}
          </>
        )}
      </p>
      {perSecond !== null && <p>Rate limit: {plural(perSecond, 'job')} per second.</p>}
      {concurrency !== null && <p>Concurrency limit: {plural(concurrency, 'job')} across all workers.</p>}
      {groupConcurrency !== null && <p>Group concurrency limit: {plural(groupConcurrency, 'job')} per group.</p>}
      <ThroughputChart name={name} />
      {!mayWrite ? (
        <p class="faint">Jobs contain private data. {reason}</p>
      ) : (
        <>
          <div class="kinds" role="group" aria-label="Job state">
            {jobStates.map((each) => (
              <button
                key={each}
                type="button"
                class="chip"
                aria-pressed={each === state}
                onClick={() => location.replace(queuesLink({ name, state: each }))}
              >
                {each}
                {each !== 'finished' && row[each] !== null && ` ${formatTotal([row], each)}`}
              </button>
            ))}
          </div>
          {state === 'dead' && <BulkActions row={row} done={() => setCleanups(cleanups + 1)} />}
          <PagedJobList key={`${state} ${cleanups}`} row={row} state={state} />
        </>
      )}
    </SidePanel>
  )
}

/** A paginated list of the jobs in one state. */
function PagedJobList({ row, state }: { readonly row: QueueRow; readonly state: JobState }) {
  // The start cursors of the pages after the first, up to the current page.
  const [cursors, setCursors] = useState<readonly string[]>([])
  const listOptions = state === 'dead' ? { order: 'newest' } : { bounded: 'true' }
  const {
    value: response,
    error,
    reload,
  } = usePolling<JobPage | FinishedJobsPage>(['queues', row.key], {
    query: { state, limit: pageSize, preview: maxPreviewLength, ...listOptions, from: cursors.at(-1) },
  })
  // Next continues from the page that the user sees, so that it skips no jobs.
  const held = useHeldPage(response, reload)
  const { page } = held
  if (error?.isUnsupported) {
    return state === 'dead' ? <NewestDeadLetters row={row} /> : <p>This queue engine cannot list {state} jobs.</p>
  }
  // Hide the link to the next page if all delayed jobs are already shown. That page would be empty, and to fetch it, an
  // embedded queue would scan the delayed jobs of every other job name.
  const next =
    state === 'delayed' && cursors.length === 0 && page?.jobs.length === row.delayed && page.jobs.length < pageSize
      ? undefined
      : page?.next
  const empty = error ? '' : page === undefined ? '…' : explainEmptyPage(next !== undefined, cursors.length > 0)
  return (
    <JobList {...{ held, state, empty }}>
      <ErrorText of={error} />
      {page && 'among' in page && (
        <p class="faint">Only the newest {formatCount(page.among)} outcomes across all job names are searched.</p>
      )}
      {(cursors.length > 0 || next !== undefined) && (
        <nav class="pages" aria-label="Pages">
          <button type="button" disabled={cursors.length === 0} onClick={() => setCursors(cursors.slice(0, -1))}>
            Previous
          </button>
          <span>
            page {cursors.length + 1}
            {state === 'dead' && ', newest first'}
            {next !== undefined && ' (more available)'}
          </span>
          <button
            type="button"
            disabled={next === undefined}
            onClick={() => next !== undefined && setCursors([...cursors, next])}
          >
            Next
          </button>
        </nav>
      )}
    </JobList>
  )
}

/** Returns the text for a page without jobs, unless it is the only page. */
function explainEmptyPage(hasNext: boolean, hasPrevious: boolean): string | undefined {
  if (hasNext) return 'No matching jobs in this part of the queue. Click Next to keep looking.'
  return hasPrevious ? 'There are no jobs on this page. Click Previous to go back.' : undefined
}
