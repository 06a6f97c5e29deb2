import { useState } from 'preact/hooks'
import type { JobRow, JobStatusRow } from '../../http/live/protocol.js'
import { Action } from './form.js'
import { plural, formatAge, escapeInvisibleLines } from '../data/format.js'
import { useNow, useSharedState } from '../data/hooks.js'
import { countedStates, queuesLink } from '../data/queue-health.js'
import { request } from '../data/request.js'
import { Message, Text } from './text.js'

/** The states by which jobs can be listed. */
export const jobStates = [...countedStates, 'finished'] as const

export type JobState = (typeof jobStates)[number]

/** Maximum length of a job's input, result, progress or error in a list, in characters. */
export const maxPreviewLength = 1_000

/** Lists jobs in one state, with action buttons. Calls `reload` after a successful action. */
export function JobList({
  jobs,
  state,
  reload,
}: {
  readonly jobs: readonly (JobRow | JobStatusRow)[]
  readonly state: JobState
  readonly reload: () => void
}) {
  if (jobs.length === 0) return <p>{state === 'dead' ? 'No dead letters.' : `No ${state} jobs.`}</p>
  return (
    <ul class="letters" aria-label={state === 'dead' ? 'Dead letters' : `${state} jobs`}>
      {jobs.map((job, at) => (
        // A finished job has its own `state` (`done` or `failed`), which overrides the state of the list.
        <JobItem key={job.token} job={{ state, ...job } as JobStatusRow} isOpen={at === 0} reload={reload} />
      ))}
    </ul>
  )
}

interface JobProps {
  readonly job: JobStatusRow
  /** Whether the job's stack trace is initially expanded. */
  readonly isOpen: boolean
}

/** A job, with the action buttons that apply to its state. */
export function JobItem({ job, isOpen, reload }: JobProps & { readonly reload: () => void }) {
  const { feed } = useSharedState()
  const { token, state } = job
  const send = (method: string, route: string) => () => request(feed, method, [route, token]).then(reload)
  return (
    <li>
      <JobSummary job={job} isOpen={isOpen} />
      <div class="buttons">
        {state === 'dead' && <Action label="Retry" about={token} act={send('POST', 'retries')} />}
        {state !== 'done' && state !== 'failed' && (
          <Action label={state === 'dead' ? 'Discard' : 'Cancel'} about={token} act={send('DELETE', 'jobs')} />
        )}
      </div>
    </li>
  )
}

function JobSummary({ job, isOpen }: JobProps) {
  const now = useNow()
  // Keep the initial `isOpen`. Otherwise, a newer job arriving at the top of the list would collapse a stack trace that
  // the user is reading.
  const [wasOpen] = useState(isOpen)
  const { token, state, from, enqueuedAt, finishedAt, key, isLarge, progress, dueAt, error } = job
  const what = state === 'done' ? 'result' : 'input'
  const value = job[what]
  const worker = job.worker ?? error?.peer
  return (
    <>
      {error && (
        <p>
          {state !== 'dead' && state !== 'failed' && 'Previous attempt: '}
          <b>{error.code}</b> <Message of={(error.reason ?? error.message).slice(0, maxPreviewLength)} />
        </p>
      )}
      {state !== 'failed' && (
        <p>
          {state === 'done' && <b class="good">done </b>}
          {value === undefined ? (
            <i>
              {what} {isLarge ? 'too large to show' : 'not available'}
            </i>
          ) : (
            <Text of={value} className="mono" />
          )}
        </p>
      )}
      {progress !== undefined && (
        <p>
          progress <Text of={JSON.stringify(progress).slice(0, maxPreviewLength)} className="mono" />
        </p>
      )}
      <p class="faint">
        <a class="mono" href={queuesLink({ token })}>
          {token}
        </a>
        {from !== undefined && (
          <>
            {' '}
            from <Text of={from} />
          </>
        )}
        {enqueuedAt ? `, ${formatAge(now - enqueuedAt)} ago` : ''}
        {finishedAt !== undefined && `, finished ${formatAge(now - finishedAt)} ago`}
        {key !== undefined && (
          <>
            , key <Text of={key} />
          </>
        )}
        {dueAt !== undefined && `, due in ${formatAge(Math.max(0, dueAt - now))}`}
        {formatAttempts(job)}
        {worker !== undefined && (
          <>
            {' '}
            on <Text of={worker} />
          </>
        )}
      </p>
      {error?.stack !== undefined && (
        <details open={wasOpen}>
          <summary>Stack trace</summary>
          <pre tabIndex={0}>{escapeInvisibleLines(error.stack)}</pre>
        </details>
      )}
      {isOpen && error?.code === 'ERR_HANDLER' && error.stack === undefined && (
        <p class="faint">
          The stack trace goes to the worker's <code>logger</code>. To see it here, set <code>stacks: true</code> on the
          worker's Dispatcher.
        </p>
      )}
    </>
  )
}

function formatAttempts({ attempts = 0, attemptsMax: maxAttempts, state }: JobStatusRow): string {
  if (attempts === 0) return ''
  const of = maxAttempts === undefined ? '' : ` of ${maxAttempts}`
  if (state === 'running') return `, attempt ${attempts}${of}`
  return state !== 'waiting' && state !== 'delayed'
    ? `, ${plural(attempts, 'attempt')}`
    : `, ${plural(attempts, 'attempt')}${of} used`
}
