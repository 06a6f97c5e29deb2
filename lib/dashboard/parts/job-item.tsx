import type { JobRow } from '../../http/live/protocol.js'
import { Form, useActions } from './form.js'
import { plural, span, visibleLines } from '../data/format.js'
import { useNow } from '../data/hooks.js'
import { pathOf } from '../data/request.js'
import { Text } from './text.js'

/** The lists that a job can be in. */
export const jobStates = ['waiting', 'delayed', 'running', 'dead'] as const

export type JobState = (typeof jobStates)[number]

/** Longest text of a job to show, in characters. */
export const lengthMax = 1_000

/** Jobs in one state, with buttons that change them. Calls `reload` after such a change. */
export function JobList({
  jobs,
  state,
  reload,
}: {
  readonly jobs: readonly JobRow[]
  readonly state: JobState
  readonly reload: () => void
}) {
  const act = useActions(reload)
  if (jobs.length === 0) return <p>{state === 'dead' ? 'No dead letters.' : `No ${state} jobs.`}</p>
  return (
    <ul class="letters" aria-label={state === 'dead' ? 'Dead letters' : `${state} jobs`}>
      {jobs.map((job) => (
        <li key={job.token}>
          <Job job={job} state={state} />
          {state === 'dead' && (
            <Form label="Retry" about={job.token} act={act('POST', pathOf('retries', job.token))}>
              {null}
            </Form>
          )}
          <Form
            label={state === 'dead' ? 'Discard' : 'Cancel'}
            about={job.token}
            act={act('DELETE', pathOf('jobs', job.token))}
          >
            {null}
          </Form>
        </li>
      ))}
    </ul>
  )
}

function Job({ job, state }: { readonly job: JobRow; readonly state: JobState }) {
  const now = useNow()
  const { token, from, enqueuedAt, key, input, isLarge, progress, dueAt, error } = job
  const worker = job.worker ?? error?.peer
  return (
    <>
      {error && (
        <p>
          <b>{error.code}</b> <Text of={error.message.slice(0, lengthMax)} className="bad" />
        </p>
      )}
      <p>
        {input === undefined ? (
          <i>{isLarge ? 'input too large to show' : 'input not known'}</i>
        ) : (
          <Text of={input} className="mono" />
        )}
      </p>
      {progress !== undefined && (
        <p>
          progress <Text of={JSON.stringify(progress).slice(0, lengthMax)} className="mono" />
        </p>
      )}
      <p class="faint">
        <span class="mono">{token}</span> from <Text of={from} />, {span(now - enqueuedAt)} ago
        {key !== undefined && (
          <>
            , key <Text of={key} />
          </>
        )}
        {dueAt !== undefined && `, due in ${span(Math.max(0, dueAt - now))}`}
        {attemptsOf(job, state)}
        {worker !== undefined && (
          <>
            {' '}
            on <Text of={worker} />
          </>
        )}
      </p>
      {error?.stack !== undefined && (
        <details>
          <summary>Stack</summary>
          <pre>{visibleLines(error.stack)}</pre>
        </details>
      )}
    </>
  )
}

function attemptsOf({ attempts = 0, attemptsMax }: JobRow, state: JobState): string {
  if (attempts === 0) return ''
  const of = attemptsMax === undefined ? '' : ` of ${attemptsMax}`
  if (state === 'running') return `, attempt ${attempts}${of}`
  return state === 'dead' ? `, ${plural(attempts, 'attempt')}` : `, ${plural(attempts, 'attempt')}${of} used`
}
