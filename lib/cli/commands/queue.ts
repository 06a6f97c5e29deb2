import { type Command, InvalidArgumentError, Option } from 'commander'
import type { JobPage, JobRow } from '../../http/live/protocol.js'
import type { PeerAddress } from '../common/arguments.js'
import { type AskOptions, peerCommand, clientFor, examples } from '../common/ask.js'
import { plain, print, printJSON, printTable, printValue, shortAge } from '../common/output.js'

interface QueueOptions extends AskOptions {
  readonly retry?: string
  readonly discard?: string
  readonly outcome?: string
  readonly state?: string
  readonly from?: string
  readonly pause?: true
  readonly resume?: true
  readonly perSecond?: number
}

interface Queued {
  readonly name: string
  readonly waiting: number
  readonly delayed?: number
  readonly running?: number
  readonly dead?: number
  readonly unreadable?: number
  readonly isPaused?: boolean
  readonly perSecond?: number
}

interface Dead extends JobRow {
  readonly attempts: number
  readonly error: { readonly code: string; readonly message: string }
}

/** Adds the command `queue`: shows and changes the jobs in the queue of a peer. */
export function queue(program: Command): void {
  peerCommand(program, 'queue')
    .description('show the numbers of jobs in the queue of a peer, or the dead jobs of one name')
    .argument('[name]', 'name of a job or apps/<folder>/<worker>, to list its dead jobs')
    .option('--outcome <token>', 'print the outcome of a job')
    .option('--retry <token>', 'retry a dead job with all its attempts')
    .option('--discard <token>', 'cancel a job, or delete a dead one')
    .option('--state <state>', 'list the jobs of the name that are waiting, delayed, running or dead')
    .option('--from <page>', 'continue that list, as its last line says')
    .option('--pause', 'have the jobs of the name wait')
    .addOption(new Option('--resume', 'end the pause of the name').conflicts('pause'))
    .option('--per-second <number>', 'limit how many jobs of the name begin in a second; Infinity: no limit', rate)
    .option('--json', 'print JSON')
    .addHelpText(
      'after',
      examples(
        'queue :1111',
        'queue :1111 invoice',
        'queue :1111 invoice --state running',
        'queue :1111 invoice --pause',
        'queue :1111 --retry TOKEN',
      ),
    )
    .action(async (address: PeerAddress, name: string | undefined, options: QueueOptions) => {
      const client = clientFor(address, options)
      const { retry, discard, outcome, json } = options
      if (retry !== undefined) {
        return void (await client.ask(`/retries/${encodeURIComponent(retry)}`, { method: 'POST' }))
      }
      if (discard !== undefined) {
        return void (await client.ask(`/jobs/${encodeURIComponent(discard)}`, { method: 'DELETE' }))
      }
      if (outcome !== undefined) {
        const { status, value } = await client.askWithStatus(`/jobs/${encodeURIComponent(outcome)}`)
        if (status === 202) throw new Error(`${outcome} has no outcome yet`)
        return json ? printJSON(value ?? null) : printValue(value ?? null)
      }
      const { state, from, pause, resume, perSecond } = options
      if (from !== undefined && state === undefined) throw new Error('--from needs --state')
      const isChange = (pause ?? resume ?? perSecond) !== undefined
      if (name === undefined) {
        if (isChange || state !== undefined) throw new Error('the name of the jobs is missing')
        const found = (await client.ask('/queues')) as readonly Queued[]
        return json ? printJSON(found) : printQueues(found)
      }
      const path = `/queues/${encodeURIComponent(name)}`
      if (isChange) {
        const isPaused = pause ?? (resume && false)
        return void (await client.ask(path, { method: 'PUT', json: { isPaused, perSecond } }))
      }
      const query = new URLSearchParams({ ...(state !== undefined && { state }), ...(from !== undefined && { from }) })
      const found = await client.ask(`${path}?${query.toString()}`)
      if (json) return printJSON(found)
      return state === undefined ? printDead(found as readonly Dead[]) : printPage(found as JobPage)
    })
}

/** JSON has no Infinity, and the peer takes the null in its place for no limit. */
function rate(text: string): number {
  const perSecond = Number(text)
  if (perSecond > 0) return perSecond
  throw new InvalidArgumentError('It must be a number above 0, or Infinity.')
}

function printQueues(queues: readonly Queued[]): void {
  // some queues do not know every number
  const cell = (count: number | undefined): string => (count === undefined ? '?' : String(count))
  const isAnyUnreadable = queues.some(({ unreadable }) => unreadable !== undefined)
  const isAnyLimited = queues.some(({ isPaused, perSecond }) => isPaused ?? perSecond !== undefined)
  const rows = queues.map(({ name, waiting, delayed, running, dead, unreadable = 0, isPaused, perSecond }) => [
    name,
    cell(waiting),
    cell(delayed),
    cell(running),
    cell(dead),
    ...(isAnyUnreadable ? [cell(unreadable)] : []),
    ...(isAnyLimited ? [[isPaused && 'paused', perSecond && `${perSecond}/s`].filter(Boolean).join(', ') || '-'] : []),
  ])
  const more = [...(isAnyUnreadable ? ['UNREADABLE'] : []), ...(isAnyLimited ? ['LIMIT'] : [])]
  printTable(['JOB', 'WAITING', 'DELAYED', 'RUNNING', 'DEAD', ...more], rows)
}

function printPage({ jobs, next }: JobPage): void {
  const now = Date.now()
  const rows = jobs.map(({ token, enqueuedAt, from, key = '-', dueAt, progress }) => {
    const detail = dueAt === undefined ? (JSON.stringify(progress) ?? '-') : `due in ${shortAge(dueAt - now)}`
    return [token, ageOf(enqueuedAt, now), from, key, detail]
  })
  printTable(['TOKEN', 'AGE', 'FROM', 'KEY', 'PROGRESS'], rows)
  if (next !== undefined) print(plain(`more: --from ${next}`))
}

function printDead(letters: readonly Dead[]): void {
  const now = Date.now()
  const rows = letters.map(({ token, enqueuedAt, attempts, error }) => {
    return [token, ageOf(enqueuedAt, now), String(attempts), `${error.code}: ${error.message}`]
  })
  printTable(['TOKEN', 'AGE', 'ATTEMPTS', 'ERROR'], rows)
}

/** A job of a later release has no readable time. */
function ageOf(enqueuedAt: number, now: number): string {
  return enqueuedAt === 0 ? '?' : shortAge(now - enqueuedAt)
}
