/** What the counts of a queue mean for an operator. */
import type { QueueRow, QueueState } from '../../http/live/protocol.js'
import { count, visible } from './format.js'

/** The lists of a name that have a count. */
export const countedStates = ['waiting', 'delayed', 'running', 'dead'] as const
type Counted = (typeof countedStates)[number]

/** A sentence about trouble, and the address of its view. */
export interface QueueFinding {
  readonly text: string
  readonly link: string
}

/** Most names with a sentence of one kind. */
const namesMax = 3

/** The address of the view `queues`, with a list of jobs or with one job. */
export function queuesLink(choice: { name?: string; state?: string; token?: string } = {}): string {
  const query = new URLSearchParams(choice).toString()
  return query === '' ? '#queues' : `#queues?${query}`
}

/** The jobs of some names in one state: `120`, or `10,000+` for a lower bound. */
export function totalOf(rows: readonly QueueRow[], state: Counted): string {
  const isCut = rows.some(({ atLeast = '' }) => atLeast.includes(state))
  return `${count(rows.reduce((sum, row) => sum + (row[state] ?? 0), 0))}${isCut ? '+' : ''}`
}

/** The names in trouble, the worst first. Without a worker, the jobs that JetStream counts as running wait too. */
export function troubledOf(rows: readonly QueueRow[]): { dead: QueueRow[]; unserved: QueueRow[] } {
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
  const { dead, unserved } = troubledOf(rows)
  return [
    ...(queue?.silentSince ? [{ text: 'The queue is not responding.', link: queuesLink() }] : []),
    ...findingsOf(
      unserved,
      'waiting',
      'waiting job and no worker in this cluster',
      'waiting jobs and no worker in this cluster',
    ),
    ...findingsOf(dead, 'dead', 'dead letter', 'dead letters'),
  ]
}

function findingsOf(rows: readonly QueueRow[], state: Counted, one: string, many: string): QueueFinding[] {
  const named = rows.length > namesMax ? rows.slice(0, namesMax - 1) : rows
  const findings = named.map((row) => ({
    text: `${visible(row.key)} has ${totalOf([row], state)} ${row[state] === 1 ? one : many}.`,
    link: queuesLink({ name: row.key, state }),
  }))
  if (named === rows) return findings
  return [
    ...findings,
    { text: `${count(rows.length - named.length)} more job names have ${many}.`, link: queuesLink() },
  ]
}
