/** What the counts of a queue mean for an operator. */
import type { QueueRow, QueueState } from '../../http/live/protocol.js'
import { formatCount, escapeInvisible } from './format.js'

/** The lists of a name that have a count. */
export const countedStates = ['waiting', 'delayed', 'running', 'dead'] as const
type CountedState = (typeof countedStates)[number]

/** A sentence about trouble, and the address of its view. */
export interface QueueFinding {
  readonly text: string
  readonly link: string
}

/** Most names with a sentence of one kind. */
const maxNames = 3

/** The address of the view `queues`, with a list of jobs or with one job. */
export function queuesLink(choice: { name?: string; state?: string; token?: string } = {}): string {
  const query = new URLSearchParams(choice).toString()
  return query === '' ? '#queues' : `#queues?${query}`
}

/** The jobs of some names in one state: `120`, or `10,000+` for a lower bound. */
export function formatTotal(rows: readonly QueueRow[], state: CountedState): string {
  const isLowerBound = rows.some(({ atLeast = '' }) => atLeast.includes(state))
  return `${formatCount(rows.reduce((sum, row) => sum + (row[state] ?? 0), 0))}${isLowerBound ? '+' : ''}`
}

/** The names in trouble, the worst first. Without a worker, the jobs that JetStream counts as running wait too. */
export function findUnhealthyQueues(rows: readonly QueueRow[]): { dead: QueueRow[]; unserved: QueueRow[] } {
  return {
    dead: rows.filter(({ dead }) => dead).sort((a, b) => (b.dead ?? 0) - (a.dead ?? 0)),
    unserved: rows
      .filter(({ isUnserved }) => isUnserved)
      .map((row) => ({ ...row, waiting: row.waiting + (row.running ?? 0) }))
      .sort((a, b) => b.waiting - a.waiting),
  }
}

/** Empty for a healthy queue. The age of a job alone is no finding, as a backlog may be intended. */
export function queueFindings(queue: QueueState | null, rows: readonly QueueRow[]): QueueFinding[] {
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
  const named = rows.length > maxNames ? rows.slice(0, maxNames - 1) : rows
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
