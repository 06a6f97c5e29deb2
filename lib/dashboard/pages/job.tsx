import type { JobStatusRow } from '../../http/live/protocol.js'
import { useFeed } from '../data/hooks.js'
import { usePolling } from '../data/polling.js'
import { queuesLink } from '../data/queue-health.js'
import { readFormFields, useWriteAccess } from '../components/form.js'
import { JobItem } from '../components/job-item.js'
import { ErrorText, SidePanel, Text } from '../components/text.js'

/** Maximum length of a job's input or result in the details panel, in characters. */
const maxValueLength = 20_000

/** A search form that opens a job by its ID (token). */
export function JobSearch() {
  const submit = (event: SubmitEvent): void => {
    event.preventDefault()
    const token = readFormFields(event)('job').trim()
    location.assign(queuesLink(token === '' ? {} : { token }))
  }
  return (
    <form class="bar" role="search" onSubmit={submit}>
      <input
        name="job"
        class="search"
        placeholder="Job token"
        aria-label="Find a job"
        autocomplete="off"
        autocapitalize="off"
        spellcheck={false}
      />
      <button type="submit">Find</button>
    </form>
  )
}

/** A panel with one job's status and outcome. */
export function JobDetails({ token, close }: { readonly token: string; readonly close: () => void }) {
  const { mayWrite, reason } = useWriteAccess()
  return (
    <SidePanel title={token} label="Job details" className="jobs" close={close}>
      {mayWrite ? <JobStatusPanel token={token} /> : <p class="faint">Jobs contain private data. {reason}</p>}
    </SidePanel>
  )
}

/**
 * Whether polling a job's status can stop. Only waiting, delayed and running jobs are polled, because on RabbitMQ,
 * looking up a job in any other state scans all dead letters.
 */
function canStopPolling({ state }: JobStatusRow): boolean {
  return state !== 'waiting' && state !== 'delayed' && state !== 'running'
}

function JobStatusPanel({ token }: { readonly token: string }) {
  const { queues } = useFeed('queues').mirror
  const {
    value: job,
    error,
    reload,
  } = usePolling(['jobs', token, 'status'], {
    query: { preview: maxValueLength },
    isFinal: canStopPolling,
    // Someone else might have retried or discarded this job.
    version: [...queues.values()].reduce((sum, { dead }) => sum + (dead ?? 0), 0),
  })
  if (error?.status === 404 || !/^[\w-]{24}$/.test(token)) {
    return <p role="alert">No job has this token, or its outcome has expired. A token has 24 characters.</p>
  }
  if (job === undefined) return error ? <ErrorText of={error} /> : <p class="faint">…</p>
  const { name, state } = job
  return (
    <>
      <ErrorText of={error} />
      <p>
        State: <b>{state}</b>
        {name !== undefined && (
          <>
            , in{' '}
            <a href={queuesLink({ name })}>
              <Text of={name} />
            </a>
          </>
        )}
        {canStopPolling(job) && (
          <>
            {' '}
            ·{' '}
            <button type="button" class="link" onClick={() => void reload()}>
              refresh
            </button>
          </>
        )}
      </p>
      {state === 'unknown' ? (
        <p>This job is either waiting or doesn't exist. RabbitMQ can't look up waiting jobs.</p>
      ) : (
        <ul class="letters">
          <JobItem key={state} job={job} isOpen done={() => void reload()} />
        </ul>
      )}
    </>
  )
}
