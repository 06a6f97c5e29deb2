import { useState } from 'preact/hooks'
import type { JobRow, QueueRow } from '../../http/live/protocol.js'
import { Action } from '../components/form.js'
import { maxPreviewLength } from '../components/job-item.js'
import { JobList, useHeldPage } from '../components/job-list.js'
import { ErrorText } from '../components/text.js'
import { formatCount, formatDateTime, plural } from '../data/format.js'
import { useSharedState } from '../data/hooks.js'
import { usePolling } from '../data/polling.js'
import { request } from '../data/request.js'

/** Maximum number of dead letters that the peer returns in an unpaginated list. */
const maxDeadLetters = 100

/**
 * Lists the newest dead letters for one job name, on queue engines that don't support pagination. The query is
 * expensive for the broker, so the list is only reloaded when the dead letter count changes or the user refreshes it.
 */
export function NewestDeadLetters({ row: { key: name, dead } }: { readonly row: QueueRow }) {
  const {
    value: letters,
    error,
    reload,
  } = usePolling<readonly JobRow[]>(['queues', name], {
    query: { order: 'newest', preview: maxPreviewLength },
    isFinal: () => true,
    version: dead,
  })
  const held = useHeldPage(letters && { jobs: letters }, reload)
  return (
    <>
      <p class="faint">
        {letters && truncationNotice(letters.length, dead)}
        <button type="button" class="link" onClick={() => void reload()}>
          refresh
        </button>
      </p>
      <ErrorText of={error} />
      {letters && <JobList held={held} state="dead" />}
    </>
  )
}

function truncationNotice(listed: number, dead: number | null): string {
  if (dead !== null)
    return listed < dead ? `Showing the newest ${listed} of ${formatCount(dead)}. This engine can't paginate. ` : ''
  return listed < maxDeadLetters ? '' : `Showing the newest ${listed} of up to 10,000 scanned. There may be more. `
}

/** The dead letters that a discard has removed, or would remove. */
interface Discard {
  /** Limits the discard to the jobs that were enqueued before this time. */
  readonly before?: number | undefined
  readonly count: number
  /** Whether `count` is only a lower bound. */
  readonly isCut: boolean
  /** Whether the count has grown since the user was first asked. */
  readonly hasGrown?: boolean
}

/** Buttons that retry or discard all of a job name's dead letters. A discard shows the count and asks first. */
export function BulkActions({ row: { key: name, dead }, done }: { readonly row: QueueRow; readonly done: () => void }) {
  const { feed } = useSharedState()
  const [step, setStep] = useState<Discard | string>()
  const send = async (before: number | undefined, dryRun: boolean): Promise<Discard> => {
    const body = JSON.stringify({ name, before, dryRun })
    return { before, ...(await request<Discard>(feed, 'POST', ['discards'], { body })) }
  }
  const ask = async (before?: number): Promise<void> => {
    setStep(undefined)
    const found = await send(before, true)
    setStep(found.count === 0 && !found.isCut ? `There are no dead letters${describeAge(found)}.` : found)
  }
  const confirm = async ({ before, count, hasGrown }: Discard): Promise<void> => {
    // Only ask again once, because the count never settles while jobs keep failing.
    const current = hasGrown ? undefined : await send(before, true)
    if (current && current.count > count) return setStep({ ...current, hasGrown: true })
    setStep(`Discarded ${describeDiscard(await send(before, false))}.`)
    done()
  }
  const retry = async (): Promise<void> => {
    const { retried } = await request<{ retried: number }>(feed, 'POST', ['retries'], {
      body: JSON.stringify({ name }),
    })
    setStep(`Retried ${plural(retried, 'dead letter')}.`)
    done()
  }
  return (
    <div class="bulk">
      {dead !== 0 && <Action label="Retry all" about={`${name} dead letters`} act={retry} />}
      <Action label="Discard all…" act={() => ask()} />
      <Action label="Discard older…" act={(field) => ask(new Date(field('before')).getTime())}>
        <input
          type="datetime-local"
          name="before"
          aria-label="Enqueued before"
          required
          onInput={() => setStep(undefined)}
        />
      </Action>
      {typeof step === 'string' && <p role="alert">{step}</p>}
      {typeof step === 'object' && (
        <div class="question" role="alert">
          {step.hasGrown && 'More jobs have failed since you were asked, and any that fail now are included too. '}
          Discard {describeDiscard(step)}
          {step.before === undefined && ' of any age'}? This cannot be undone.
          <Action label="Yes, discard" about={formatCount(step.count)} act={() => confirm(step)} />
          <button type="button" onClick={() => setStep(undefined)}>
            Keep them
          </button>
        </div>
      )}
    </div>
  )
}

function describeDiscard(discard: Discard): string {
  return `${discard.isCut ? 'at least ' : ''}${plural(discard.count, 'dead letter')}${describeAge(discard)}`
}

function describeAge({ before }: Discard): string {
  return before === undefined ? '' : ` enqueued before ${formatDateTime(before)}`
}
