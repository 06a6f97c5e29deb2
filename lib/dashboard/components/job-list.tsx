import { useState } from 'preact/hooks'
import type { JobRow, JobStatusRow } from '../../http/live/protocol.js'
import { JobItem, type JobState } from './job-item.js'

type Jobs = readonly (JobRow | JobStatusRow)[]

/**
 * Lists jobs in one state, with action buttons. Calls `reload` after a successful action.
 *
 * Jobs look alike, so the user might not notice if one took another's place. The list therefore keeps its rows while
 * the pointer is over it. A touch screen has no hovering, so it keeps them from the first touch until the user asks.
 */
export function JobList(props: { readonly jobs: Jobs; readonly state: JobState; readonly reload: () => void }) {
  const { jobs, state, reload } = props
  const [held, setHeld] = useState<Jobs>([])
  /** The response from before the user's last action, which is no reason to offer an update. */
  const [outdated, setOutdated] = useState<Jobs>()
  const latest = new Map(jobs.map((job) => [job.token, job]))
  const shown = held.length === 0 ? jobs : held.map((job) => latest.get(job.token) ?? job)
  if (shown.length === 0) return <p>{state === 'dead' ? 'No dead letters.' : `No ${state} jobs.`}</p>
  const isBehind =
    jobs !== outdated && (shown.length !== jobs.length || shown.some(({ token }, at) => token !== jobs[at]?.token))
  const remove = (token: string): void => {
    setHeld((rows) => rows.filter((job) => job.token !== token))
    setOutdated(jobs)
    reload()
  }
  return (
    <div
      onPointerEnter={() => setHeld(shown)}
      onPointerLeave={({ pointerType }) => pointerType !== 'touch' && setHeld([])}
    >
      <div class="behind">
        {isBehind && (
          <button type="button" onClick={() => setHeld(jobs)}>
            The list has changed. Update it
          </button>
        )}
      </div>
      <ul class="letters" aria-label={state === 'dead' ? 'Dead letters' : `${state} jobs`}>
        {shown.map((job, at) => (
          <JobItem
            key={job.token}
            // A finished job has its own `state` (`done` or `failed`), which overrides the state of the list.
            job={{ state, ...job } as JobStatusRow}
            isOpen={at === 0}
            done={() => remove(job.token)}
          />
        ))}
      </ul>
    </div>
  )
}
