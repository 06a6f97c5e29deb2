import type { ScheduleRow } from '../../http/live/protocol.js'
import { Form, useActions } from '../parts/form.js'
import { date, span } from '../data/format.js'
import { useNow, usePolled } from '../data/hooks.js'
import { pathOf } from '../data/request.js'
import { Text } from '../parts/text.js'

/** The schedules in the queue of this peer. Absent without schedules. */
export function Schedules() {
  const [schedules = [], reload] = usePolled<readonly ScheduleRow[]>('/schedules')
  if (schedules.length === 0) return null
  return (
    <ul class="schedules" aria-label="Schedules">
      {schedules.map((row) => (
        <ScheduleItem key={row.id ?? row.name} schedule={row} reload={reload} />
      ))}
    </ul>
  )
}

/** A schedule, with buttons that run and pause it. */
function ScheduleItem({ schedule, reload }: { readonly schedule: ScheduleRow; readonly reload: () => void }) {
  const act = useActions(reload)
  const now = useNow()
  const { name, id = name, when, timeZone, isPaused, nextAt, lastAt, lastOutcome, lastError } = schedule
  const next = isPaused
    ? 'paused'
    : nextAt === undefined
      ? 'no more runs'
      : `next run in ${span(nextAt - now)}, ${date(nextAt)}`
  return (
    <li>
      <p>
        <Text of={name} className="mono" />{' '}
        {id !== name && (
          <>
            <Text of={`(${id})`} className="mono" />{' '}
          </>
        )}
        <span class="faint">
          {typeof when === 'number' ? `every ${span(when)}` : <Text of={`${when} ${timeZone ?? ''}`} />}
        </span>
      </p>
      <p>
        {next}
        {lastAt !== undefined && (
          <>
            ; last run {span(now - lastAt)} ago: {lastOutcome ?? 'no outcome yet'}
          </>
        )}
        {lastError && (
          <>
            {' '}
            <Text of={`${lastError.code}: ${lastError.reason ?? lastError.message}`} className="bad" />
          </>
        )}
      </p>
      <Form label="Run now" about={id} act={act('POST', pathOf('schedules', id))}>
        {null}
      </Form>
      <Form
        label={isPaused ? 'Resume' : 'Pause'}
        about={id}
        act={act(isPaused ? 'DELETE' : 'POST', pathOf('pauses', id))}
      >
        {null}
      </Form>
    </li>
  )
}
