import type { ScheduleRow } from '../../http/live/protocol.js'
import { Action } from '../components/form.js'
import { formatDateTime, formatAge, formatInterval } from '../data/format.js'
import { useNow, useSharedState } from '../data/hooks.js'
import { usePolling } from '../data/polling.js'
import { request } from '../data/request.js'
import { ErrorText, Message, Text } from '../components/text.js'

/** Lists the schedules in this peer's queue. Renders nothing if there are none. */
export function ScheduleList() {
  const { value: schedules = [], error, reload } = usePolling<readonly ScheduleRow[]>(['schedules'])
  if (schedules.length === 0) return null
  return (
    <ul class="schedules" aria-label="Schedules" tabIndex={0}>
      {error && (
        <li>
          <ErrorText of={error} />
        </li>
      )}
      {schedules.map((row) => (
        <ScheduleItem key={row.id} schedule={row} reload={reload} />
      ))}
    </ul>
  )
}

/** A schedule, with buttons to run or pause it. */
function ScheduleItem({ schedule, reload }: { readonly schedule: ScheduleRow; readonly reload: () => Promise<void> }) {
  const { feed } = useSharedState()
  const now = useNow()
  const { name, id, when, timeZone, isPaused, nextAt, lastAt, lastOutcome, lastError } = schedule
  const send = (method: string, route: string) => () => request(feed, method, [route, id]).then(reload)
  const next = isPaused
    ? 'paused'
    : nextAt === undefined
      ? 'no more runs'
      : `next run in ${formatAge(nextAt - now)}, ${formatDateTime(nextAt)}`
  return (
    <li>
      <div>
        {' '}
        <p>
          <Text of={name} className="mono" />{' '}
          {id !== name && (
            <>
              <Text of={`(${id})`} className="mono" />{' '}
            </>
          )}
          <span class="faint">
            {typeof when === 'number' ? `every ${formatInterval(when)}` : <Text of={`${when} ${timeZone ?? ''}`} />}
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
              <Message of={`${lastError.code}: ${lastError.reason ?? lastError.message}`} />
            </>
          )}
        </p>
      </div>
      <Action label="Run now" about={id} act={send('POST', 'schedules')} />
      <Action label={isPaused ? 'Resume' : 'Pause'} about={id} act={send(isPaused ? 'DELETE' : 'POST', 'pauses')} />
    </li>
  )
}
