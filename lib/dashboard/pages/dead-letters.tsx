import { useEffect, useState } from 'preact/hooks'
import type { JobRow, QueueRow } from '../../http/live/protocol.js'
import { formatCount, formatDateTime, plural } from '../data/format.js'
import { useSharedState } from '../data/hooks.js'
import { readFormFields } from '../components/form.js'
import { JobList, maxPreviewLength } from '../components/job-item.js'
import { buildPath, request } from '../data/request.js'
import { Text } from '../components/text.js'

/** Maximum number of dead letters that the peer returns in an unpaginated list. */
const maxDeadLetters = 100

/**
 * Lists the newest dead letters for one job name, on queue engines that don't support pagination. The query is
 * expensive for the broker, so the list is only reloaded when the dead letter count changes or the user refreshes it.
 */
export function NewestDeadLetters({ row: { key: name, dead } }: { readonly row: QueueRow }) {
  const { feed } = useSharedState()
  const [round, setRound] = useState(0)
  const [found, setFound] = useState<{ readonly of: string; readonly letters: readonly JobRow[] | string }>()
  const [isBusy, setBusy] = useState(false)
  const wanted = `${dead} ${round}`
  const reload = (): void => setRound(round + 1)
  useEffect(() => {
    // Only send one request at a time, however fast jobs are failing.
    if (isBusy || found?.of === wanted) return
    setBusy(true)
    void request(feed, 'GET', `${buildPath('queues', name)}?order=newest&preview=${maxPreviewLength}`).then(
      ({ isOk, text }) => {
        setFound({ of: wanted, letters: isOk ? (JSON.parse(text) as JobRow[]) : text })
        setBusy(false)
      },
    )
  }, [feed, name, wanted, isBusy])
  const letters = found?.letters
  if (letters === undefined) return <p class="faint">…</p>
  const isText = typeof letters === 'string'
  return (
    <>
      <p class="faint">
        {isText ? '' : truncationNotice(letters.length, dead)}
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

function truncationNotice(listed: number, dead: number | null): string {
  if (dead !== null)
    return listed < dead ? `Showing the newest ${listed} of ${formatCount(dead)}. This engine can't paginate. ` : ''
  return listed < maxDeadLetters ? '' : `Showing the newest ${listed} of up to 10,000 scanned. There may be more. `
}

/** Selects which of a job name's dead letters to discard. */
interface DiscardFilter {
  readonly before?: number
}

/**
 * Controls for discarding all of a job name's dead letters, or only the older ones. Shows the count and asks for
 * confirmation first.
 */
export function DiscardAllControls({ name, done }: { readonly name: string; readonly done: () => void }) {
  const { feed } = useSharedState()
  const [step, setStep] = useState<{ text: string; toConfirm?: DiscardFilter; isBusy?: true; isError?: true }>({
    text: '',
  })
  const send = async (filter: DiscardFilter, { dryRun = false } = {}): Promise<void> => {
    setStep({ text: dryRun ? 'Counting…' : 'Discarding…', isBusy: true })
    const { isOk, text } = await request(feed, 'POST', '/discards', { name, ...filter, dryRun })
    if (!isOk) return setStep({ text, isError: true })
    const found = JSON.parse(text) as { count: number; isCut: boolean }
    const when = filter.before === undefined ? '' : ` enqueued before ${formatDateTime(filter.before)}`
    const letters = `${found.isCut ? 'at least ' : ''}${plural(found.count, 'dead letter')}${when}`
    if (!dryRun) {
      done()
      return setStep({ text: `Discarded ${letters}.` })
    }
    if (found.count === 0 && !found.isCut) return setStep({ text: `There are no dead letters${when}.` })
    setStep({
      text: `Discard ${letters}${when === '' ? ' of any age' : ''}? This cannot be undone.`,
      toConfirm: filter,
    })
  }
  const submit = (event: SubmitEvent): void => {
    event.preventDefault()
    void send({ before: new Date(readFormFields(event)('before')).getTime() }, { dryRun: true })
  }
  const { text, toConfirm, isBusy = false, isError } = step
  return (
    <>
      <button type="button" disabled={isBusy} onClick={() => void send({}, { dryRun: true })}>
        Discard all…
      </button>
      <form
        class="act"
        aria-label="Discard old dead letters"
        onSubmit={submit}
        onInput={() => toConfirm && setStep({ text: '' })}
      >
        <input type="datetime-local" name="before" aria-label="Enqueued before" required />
        <button type="submit" disabled={isBusy}>
          Discard older…
        </button>
      </form>
      {text !== '' && (
        <p class={toConfirm ? 'question' : isError ? 'bad' : ''} role="alert">
          <Text of={text} />
          {toConfirm && (
            <>
              <button type="button" onClick={() => void send(toConfirm)}>
                Yes, discard
              </button>
              <button type="button" onClick={() => setStep({ text: '' })}>
                Keep them
              </button>
            </>
          )}
        </p>
      )}
    </>
  )
}
