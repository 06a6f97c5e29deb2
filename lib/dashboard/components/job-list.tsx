import { useRef, useState } from 'preact/hooks'
import type { JobRow, JobStatusRow } from '../../http/live/protocol.js'
import { JobItem, type JobState } from './job-item.js'

type Jobs = readonly (JobRow | JobStatusRow)[]

/**
 * Lists jobs in one state, with action buttons. Calls `reload` after a successful action.
 *
 * Jobs look alike, so the user might not notice if one took another's place. The list therefore keeps its rows while
 * the pointer is over it. A touch screen has no hovering, so there it keeps them until the user asks for an update.
 */
export function JobList(props: { readonly jobs: Jobs; readonly state: JobState; readonly reload: () => void }) {
  const { state, reload } = props
  const [isHeld, setHeld] = useState(() => matchMedia('(hover: none)').matches)
  const [, rerender] = useState<object>()
  const rows = useRef<Jobs>([])
  // Until the next response arrives, the current one still contains the jobs that the user has removed.
  const [edited, setEdited] = useState<{ readonly response: Jobs; readonly rest: Jobs }>()
  const jobs = edited?.response === props.jobs ? edited.rest : props.jobs
  const latest = new Map(jobs.map((job) => [job.token, job]))
  const shown = isHeld && rows.current.length > 0 ? rows.current.map((job) => latest.get(job.token) ?? job) : jobs
  rows.current = shown
  const isBehind = shown.length !== jobs.length || shown.some(({ token }, at) => token !== jobs[at]?.token)
  const remove = (token: string): void => {
    const without = (all: Jobs): Jobs => all.filter((job) => job.token !== token)
    rows.current = without(rows.current)
    setEdited({ response: props.jobs, rest: without(jobs) })
    reload()
  }
  const update = (): void => {
    rows.current = jobs
    rerender({})
  }
  return (
    <div
      onPointerEnter={() => setHeld(true)}
      onPointerLeave={({ pointerType }) => pointerType !== 'touch' && setHeld(false)}
    >
      <div class="behind">
        {isBehind && (
          <button type="button" onClick={update}>
            The list has changed. Update it
          </button>
        )}
      </div>
      {shown.length === 0 && <p>{state === 'dead' ? 'No dead letters.' : `No ${state} jobs.`}</p>}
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
