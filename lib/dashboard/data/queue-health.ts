/** Turns a queue's job counts into problem descriptions for operators. */
import type { QueueRow, QueueState } from '../../http/live/protocol.js'
import { formatCount, escapeInvisible } from './format.js'

/** The job states for which the feed reports a count. */
export const countedStates = ['waiting', 'delayed', 'running', 'dead'] as const
type CountedState = (typeof countedStates)[number]

/** A sentence that describes a queue problem, with a link to the relevant view. */
export interface QueueFinding {
  readonly text: string
  readonly link: string
}

/** Maximum number of sentences about each kind of queue problem. */
const maxFindingsPerKind = 3

/** Returns a link to the Queues view, optionally showing a list of jobs or a single job. */
export function queuesLink(choice: { name?: string; state?: string; token?: string } = {}): string {
  const query = new URLSearchParams(choice).toString()
  return query === '' ? '#queues' : `#queues?${query}`
}

/** Formats the total number of jobs in one state across the rows, such as `120`, or `10,000+` for a lower bound. */
export function formatTotal(rows: readonly QueueRow[], state: CountedState): string {
  const isLowerBound = rows.some(({ atLeast }) => atLeast.includes(state))
  return `${formatCount(rows.reduce((sum, row) => sum + (row[state] ?? 0), 0))}${isLowerBound ? '+' : ''}`
}

/**
 * Returns the job names that have dead letters, and those that have no worker, each sorted by job count in descending
 * order. For a name without a worker, running jobs are counted as waiting, because JetStream can still report them as
 * running.
 */
export function findUnhealthyQueues(rows: readonly QueueRow[]): { dead: QueueRow[]; unserved: QueueRow[] } {
  return {
    dead: rows.filter(({ dead }) => dead).sort((a, b) => (b.dead ?? 0) - (a.dead ?? 0)),
    unserved: rows
      .filter(({ isUnserved }) => isUnserved)
      .map((row) => ({ ...row, waiting: row.waiting + (row.running ?? 0) }))
      .sort((a, b) => b.waiting - a.waiting),
  }
}

/** Returns the queue's problems, if any. Old jobs alone aren't reported, because a backlog can be intentional. */
export function findQueueProblems(queue: QueueState | null, rows: readonly QueueRow[]): QueueFinding[] {
  const { dead, unserved } = findUnhealthyQueues(rows)
  return [
    ...(queue?.silentSince ? [{ text: 'The queue is not responding.', link: queuesLink() }] : []),
    ...toFindings(
      unserved,
      'waiting',
      'waiting job and no worker in this cluster',
      'waiting jobs and no worker in this cluster',
    ),
    ...toFindings(dead, 'dead', 'dead letter', 'dead letters'),
  ]
}

function toFindings(rows: readonly QueueRow[], state: CountedState, one: string, many: string): QueueFinding[] {
  const named = rows.length > maxFindingsPerKind ? rows.slice(0, maxFindingsPerKind - 1) : rows
  const findings = named.map((row) => ({
    text: `${escapeInvisible(row.key)} has ${formatTotal([row], state)} ${row[state] === 1 ? one : many}.`,
    link: queuesLink({ name: row.key, state }),
  }))
  if (named === rows) return findings
  return [
    ...findings,
    { text: `${formatCount(rows.length - named.length)} more job names have ${many}.`, link: queuesLink() },
  ]
}
