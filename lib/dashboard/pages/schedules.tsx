import type { ScheduleRow } from '../../http/live/protocol.js'
import { ActionForm, useActions } from '../components/form.js'
import { formatDateTime, formatAge } from '../data/format.js'
import { useNow, usePolling } from '../data/hooks.js'
import { buildPath } from '../data/request.js'
import { Text } from '../components/text.js'

/** Lists the schedules in this peer's queue. Renders nothing if there are none. */
export function ScheduleList() {
  const [schedules = [], reload] = usePolling<readonly ScheduleRow[]>('/schedules')
  if (schedules.length === 0) return null
  return (
    <ul class="schedules" aria-label="Schedules">
      {schedules.map((row) => (
        <ScheduleItem key={row.id} schedule={row} reload={reload} />
      ))}
    </ul>
  )
}

/** A schedule, with buttons to run or pause it. */
function ScheduleItem({ schedule, reload }: { readonly schedule: ScheduleRow; readonly reload: () => void }) {
  const act = useActions(reload)
  const now = useNow()
  const { name, id, when, timeZone, isPaused, nextAt, lastAt, lastOutcome, lastError } = schedule
  const next = isPaused
    ? 'paused'
    : nextAt === undefined
      ? 'no more runs'
      : `next run in ${formatAge(nextAt - now)}, ${formatDateTime(nextAt)}`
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
          {typeof when === 'number' ? `every ${formatAge(when)}` : <Text of={`${when} ${timeZone ?? ''}`} />}
        </span>
      </p>
      <p>
        {next}
        {lastAt !== undefined && (
          <>
            ; last run {formatAge(now - lastAt)} ago: {lastOutcome ?? 'no outcome yet'}
          </>
        )}
        {lastError && (
          <>
            {' '}
            <Text of={`${lastError.code}: ${lastError.reason ?? lastError.message}`} className="bad" />
          </>
        )}
      </p>
      <ActionForm label="Run now" about={id} act={act('POST', buildPath('schedules', id))}>
        {null}
      </ActionForm>
      <ActionForm
        label={isPaused ? 'Resume' : 'Pause'}
        about={id}
        act={act(isPaused ? 'DELETE' : 'POST', buildPath('pauses', id))}
      >
        {null}
      </ActionForm>
    </li>
  )
}
