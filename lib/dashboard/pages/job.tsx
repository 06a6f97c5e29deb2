import type { JobStatusRow } from '../../http/live/protocol.js'
import { usePolling } from '../data/hooks.js'
import { queuesLink } from '../data/queue-health.js'
import { buildPath } from '../data/request.js'
import { readFormFields, useWriteAccess } from '../components/form.js'
import { JobItem } from '../components/job-item.js'
import { Text } from '../components/text.js'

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
    <aside class="value jobs" aria-label="Job details">
      <header>
        <h2>
          <Text of={token} className="mono" />
        </h2>
        <button type="button" onClick={close} aria-label="Close">
          ✕
        </button>
      </header>
      {mayWrite ? <JobStatusPanel token={token} /> : <p class="faint">Jobs contain private data. {reason}</p>}
    </aside>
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
  const [job, reload, problem] = usePolling(
    `${buildPath('jobs', token, 'status')}?preview=${maxValueLength}`,
    canStopPolling,
  )
  if (problem !== undefined)
    return (
      <p class="bad" role="alert">
        <Text of={problem} />
      </p>
    )
  if (job === undefined) return <p class="faint">…</p>
  const { name, state } = job
  return (
    <>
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
            <button type="button" class="link" onClick={reload}>
              refresh
            </button>
          </>
        )}
      </p>
      {state === 'unknown' ? (
        <p>This job is either waiting or doesn't exist. RabbitMQ can't look up waiting jobs.</p>
      ) : (
        <ul class="letters">
          <JobItem key={state} job={job} isOpen reload={reload} />
        </ul>
      )}
    </>
  )
}
