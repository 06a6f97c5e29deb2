import { useState } from 'preact/hooks'
import type { JobPage, QueueRow } from '../../http/live/protocol.js'
import { Throughput } from '../parts/charts.js'
import { FirstDeadLetters } from './dead-letters.js'
import { Form, useActions, useWriteAccess } from '../parts/form.js'
import { count } from '../data/format.js'
import { usePolled } from '../data/hooks.js'
import { JobList, jobStates, lengthMax, type JobState } from '../parts/job-item.js'
import { pathOf } from '../data/request.js'
import { Text } from '../parts/text.js'

/** Jobs on a page. */
const pageSize = 20

/** The jobs of one name: their throughput, and a list for each state. Pauses and resumes the name. */
export function Jobs({ row, close }: { readonly row: QueueRow; readonly close: () => void }) {
  const { mayWrite, why } = useWriteAccess()
  const act = useActions()
  const { key: name, isPaused, perSecond } = row
  const [state, setState] = useState(() => jobStates.findLast((each) => (row[each] ?? 0) > 0) ?? 'running')
  return (
    <aside class="value jobs" aria-label="Jobs of one name">
      <header>
        <h2>
          <Text of={name} className="mono" />
        </h2>
        <Form
          label={isPaused ? 'Resume' : 'Pause'}
          about={`jobs of ${name}`}
          act={act('PUT', pathOf('queues', name), { isPaused: !isPaused })}
        >
          {null}
        </Form>
        <button type="button" onClick={close} aria-label="Close">
          ✕
        </button>
      </header>
      {perSecond !== null && <p>At most {count(perSecond)} of these jobs begin in a second.</p>}
      <Throughput name={name} />
      {!mayWrite ? (
        <p class="faint">Jobs contain private data. {why}</p>
      ) : (
        <>
          <div class="kinds" role="group" aria-label="State of the jobs">
            {jobStates.map((each) => (
              <button
                key={each}
                type="button"
                class="chip"
                aria-pressed={each === state}
                onClick={() => setState(each)}
              >
                {each}
                {row[each] !== null && ` ${count(row[each])}`}
              </button>
            ))}
          </div>
          {state === 'dead' && row.dead !== 0 && (
            <Form label="Retry all" about={`of ${name}`} act={act('POST', '/retries', { name })}>
              {null}
            </Form>
          )}
          <Pages key={state} row={row} state={state} />
        </>
      )}
    </aside>
  )
}

/** The jobs in one state, a page at a time. */
function Pages({ row, state }: { readonly row: QueueRow; readonly state: JobState }) {
  // where each page after the first begins, up to the shown one
  const [starts, setStarts] = useState<readonly string[]>([])
  const query = `state=${state}&limit=${pageSize}&preview=${lengthMax}`
  const from = starts.length === 0 ? '' : `&from=${starts.at(-1)}`
  const [page, reload, problem] = usePolled<JobPage>(`${pathOf('queues', row.key)}?${query}${from}`)
  if (problem?.startsWith('ERR_OPTION') === true) {
    return state === 'dead' ? <FirstDeadLetters row={row} /> : <p>This queue engine cannot list {state} jobs.</p>
  }
  const next = page?.next
  return (
    <>
      {problem !== undefined && (
        <p class="bad" role="alert">
          <Text of={problem} />
        </p>
      )}
      {(starts.length > 0 || next !== undefined) && (
        <nav class="pages" aria-label="Pages">
          <button type="button" disabled={starts.length === 0} onClick={() => setStarts(starts.slice(0, -1))}>
            Previous
          </button>
          <span>page {starts.length + 1}</span>
          <button
            type="button"
            disabled={next === undefined}
            onClick={() => next !== undefined && setStarts([...starts, next])}
          >
            Next
          </button>
        </nav>
      )}
      {page === undefined ? <p class="faint">…</p> : <JobList jobs={page.jobs} state={state} reload={reload} />}
    </>
  )
}
