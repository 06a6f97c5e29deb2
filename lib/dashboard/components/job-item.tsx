import { useState } from 'preact/hooks'
import type { JobStatusRow } from '../../http/live/protocol.js'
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

interface JobProps {
  readonly job: JobStatusRow
  /** Whether the job's stack trace is initially expanded. */
  readonly isOpen: boolean
}

/** A job, with the action buttons that apply to its state. Calls `done` after a successful action. */
export function JobItem({ job, isOpen, done }: JobProps & { readonly done: () => void }) {
  const { feed } = useSharedState()
  const { token, state } = job
  const retry = (): Promise<void> => request(feed, 'POST', ['retries', token]).then(done)
  const remove = async (): Promise<void> => {
    // One route both cancels and discards, so Discard would otherwise cancel a job that someone else has retried.
    const current = await request<JobStatusRow>(feed, 'GET', ['jobs', token, 'status'], { query: { preview: 1 } })
    if (current.state === 'done' || current.state === 'failed') {
      throw new Error('Nothing was changed, because this job has already finished or been removed.')
    }
    if (current.state !== 'unknown' && (current.state === 'dead') !== (state === 'dead')) {
      throw new Error(`Nothing was changed, because this job is now ${current.state}.`)
    }
    await request(feed, 'DELETE', ['jobs', token])
    done()
  }
  return (
    <li>
      <JobSummary job={job} isOpen={isOpen} />
      <div class="buttons">
        {state === 'dead' && <Action label="Retry" about={token} act={retry} />}
        {state !== 'done' && state !== 'failed' && (
          <Action label={state === 'dead' ? 'Discard' : 'Cancel'} about={token} act={remove} />
        )}
        <JobTimes job={job} />
      </div>
    </li>
  )
}

/** These times change every second. They never wrap, because that would move the rows below. */
function JobTimes({ job: { enqueuedAt, finishedAt, dueAt } }: Pick<JobProps, 'job'>) {
  const now = useNow()
  const times = [
    ...(dueAt === undefined ? [] : [`due in ${formatAge(dueAt - now)}`]),
    ...(finishedAt === undefined ? [] : [`finished ${formatAge(now - finishedAt)} ago`]),
    ...(enqueuedAt ? [`enqueued ${formatAge(now - enqueuedAt)} ago`] : []),
  ]
  return <Text of={times.join(', ')} className="faint times" />
}

function JobSummary({ job, isOpen }: JobProps) {
  // Keep the initial `isOpen`. Otherwise, a newer job arriving at the top of the list would collapse a stack trace that
  // the user is reading.
  const [wasOpen] = useState(isOpen)
  const { token, state, from, key, isLarge, progress, error } = job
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
        {key !== undefined && (
          <>
            , key <Text of={key} />
          </>
        )}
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
