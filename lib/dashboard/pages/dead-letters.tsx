import { useEffect, useState } from 'preact/hooks'
import type { JobRow, QueueRow } from '../../http/live/protocol.js'
import { count } from '../data/format.js'
import { useShared } from '../data/hooks.js'
import { JobList, lengthMax } from '../parts/job-item.js'
import { pathOf, request } from '../data/request.js'
import { Text } from '../parts/text.js'

/**
 * The first dead letters of one job name, for an engine without lists. Reading them is work for its server, so they are
 * loaded only when their number changes.
 */
export function FirstDeadLetters({ row: { key: name, dead } }: { readonly row: QueueRow }) {
  const { feed } = useShared()
  const [round, setRound] = useState(0)
  const [found, setFound] = useState<{ readonly of: string; readonly letters: readonly JobRow[] | string }>()
  const [isBusy, setBusy] = useState(false)
  const wanted = `${dead} ${round}`
  const reload = (): void => setRound(round + 1)
  useEffect(() => {
    // one request at a time, however fast jobs fail
    if (isBusy || found?.of === wanted) return
    setBusy(true)
    void request(feed, 'GET', `${pathOf('queues', name)}?preview=${lengthMax}`).then(({ isOk, text }) => {
      setFound({ of: wanted, letters: isOk ? (JSON.parse(text) as JobRow[]) : text })
      setBusy(false)
    })
  }, [feed, name, wanted, isBusy])
  const letters = found?.letters
  if (letters === undefined) return <p class="faint">…</p>
  const isText = typeof letters === 'string'
  return (
    <>
      <p class="faint">
        {isText || letters.length >= (dead ?? 0) ? '' : `the first ${letters.length} of ${count(dead ?? 0)} `}
        <button type="button" class="link" onClick={reload} disabled={isBusy}>
          refresh
        </button>
      </p>
      {isText ? (
        <p class="bad" role="alert">
          <Text of={letters} />
        </p>
      ) : (
        <JobList jobs={letters} state="dead" reload={reload} />
      )}
    </>
  )
}
