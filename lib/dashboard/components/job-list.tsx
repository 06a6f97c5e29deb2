import type { ComponentChildren } from 'preact'
import { useRef, useState } from 'preact/hooks'
import type { JobRow, JobStatusRow } from '../../http/live/protocol.js'
import { JobItem, type JobState } from './job-item.js'

interface Page {
  readonly jobs: readonly (JobRow | JobStatusRow)[]
  readonly next?: string
}

/** The page of jobs that the user sees, which can be older than the latest response. */
export interface HeldPage<T extends Page> {
  readonly page: T | undefined
  /** Whether the latest response has different jobs, or differs in whether more follow. */
  readonly isBehind: boolean
  readonly setHeld: (isHeld: boolean) => void
  readonly update: () => void
  /** Removes a job that the user has acted on. */
  readonly remove: (token: string) => void
}

/**
 * Keeps a page of jobs unchanged while the pointer is over it. Jobs look alike, so the user might not notice if one
 * took another's place. A touch screen has no hovering, so there the page only changes when the user asks.
 */
export function useHeldPage<T extends Page>(response: T | undefined, reload: () => Promise<void>): HeldPage<T> {
  const [isHeld, setHeld] = useState(() => matchMedia('(hover: none)').matches)
  /** The removed jobs that a response from before their removal can still contain. */
  const [removed, setRemoved] = useState<readonly string[]>([])
  const [, rerender] = useState<object>()
  const shown = useRef<T | undefined>(undefined)
  const withoutRemoved = (page: T | undefined): T | undefined =>
    page && { ...page, jobs: page.jobs.filter(({ token }) => !removed.includes(token)) }
  const [latest, held] = [withoutRemoved(response), withoutRemoved(shown.current)]
  shown.current = latest && isHeld && held?.jobs.length ? held : latest
  return {
    page: shown.current,
    isBehind: summarize(shown.current) !== summarize(latest),
    setHeld,
    update() {
      shown.current = latest
      rerender({})
    },
    remove(token) {
      setRemoved((tokens) => [...tokens, token])
      void reload().then(() => setRemoved((tokens) => tokens.filter((each) => each !== token)))
    },
  }
}

function summarize(page: Page | undefined): string {
  return JSON.stringify([page?.jobs, page?.next === undefined])
}

/** Lists jobs in one state, with action buttons. The `children` come first, and pointing at them holds the list too. */
export function JobList(props: {
  readonly held: HeldPage<Page>
  readonly state: JobState
  readonly empty?: string | undefined
  readonly children?: ComponentChildren
}) {
  const { held, state, empty = state === 'dead' ? 'No dead letters.' : `No ${state} jobs.`, children } = props
  const { page, isBehind, setHeld, update, remove } = held
  const jobs = page?.jobs ?? []
  return (
    <div
      onPointerEnter={() => setHeld(true)}
      onPointerLeave={({ pointerType }) => pointerType !== 'touch' && setHeld(false)}
    >
      {children}
      <div class="behind">
        {isBehind && (
          <button type="button" onClick={update}>
            The list has changed. Update it
          </button>
        )}
      </div>
      {jobs.length === 0 && <p>{empty}</p>}
      <ul class="letters" aria-label={state === 'dead' ? 'Dead letters' : `${state} jobs`}>
        {jobs.map((job, at) => (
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
