import type { Fact } from './facts.js'
import type { Step } from './plan.js'
import { isWriterIdEvent, type WriterIdEvent } from './writer-ids.js'

const tallyGroups = ['steps', 'faults', 'thresholds', 'checks', 'excused', 'writerIds'] as const

type Group = (typeof tallyGroups)[number]

/** Counts how often runs exercised each step, fault, threshold and rule. A count of zero reveals a gap in coverage. */
export class Tally {
  readonly #counts: Record<Group, Record<string, number>> = {
    steps: {},
    faults: {},
    thresholds: {},
    checks: {},
    excused: {},
    writerIds: {},
  }

  count(group: Group, name: string): number {
    return this.#counts[group][name] ?? 0
  }

  addStep(step: Step): void {
    const command = step.op === 'run' ? step.command : undefined
    const space = command !== undefined && 'space' in command ? `:${command.space}` : ''
    this.#add('steps', step.op === 'end' ? step.how : (command?.op ?? step.op) + space)
  }

  /** Counts the faults and limits that the programs observed. */
  addFact(fact: Fact): void {
    if (fact.is === 'crossed') this.addAll('thresholds', fact.counts)
    else if (fact.is === 'refused') this.#add('faults', `${fact.op}:${fact.code}`)
    else if (fact.is === 'failed') this.#add('faults', `call:${fact.code}`)
    else if (fact.is === 'unjoined') this.#add('faults', `joined${fact.timeout ? '+timeout' : ''}:${fact.code}`)
    else if (fact.is === 'peer:stop') this.#add('faults', `peer:${fact.reason}`)
    else if (isWriterIdEvent(fact)) this.addWriterIdEvent(fact)
    else if (/^(held|missed|threw|peer:forgotten|peer:rejected)$/.test(fact.is)) this.#add('faults', fact.is)
  }

  /** Counts writer ID activity: new IDs, handoffs, and increments that used an ID inherited from another process. */
  addWriterIdEvent(event: WriterIdEvent): void {
    if (event.is === 'id:created') this.#add('writerIds', 'created')
    else if (event.is === 'id:received') this.#add('writerIds', 'received')
    else if (event.is === 'id:used' && event.isInherited) this.#add('writerIds', 'continued')
  }

  addAll(group: Group, counts: Readonly<Record<string, number>>): void {
    for (const [name, count] of Object.entries(counts)) this.#add(group, name, count)
  }

  merge(other: Tally): void {
    for (const group of tallyGroups) this.addAll(group, other.#counts[group])
  }

  /** Returns one line per group. */
  toString(): string {
    return tallyGroups
      .filter((group) => Object.keys(this.#counts[group]).length > 0)
      .map((group) => {
        const counts = Object.entries(this.#counts[group]).sort(([a], [b]) => (a < b ? -1 : 1))
        return `${group}: ${counts.map(([name, count]) => `${name} ${count}`).join(', ')}`
      })
      .join('\n')
  }

  #add(group: Group, name: string, count = 1): void {
    this.#counts[group][name] = this.count(group, name) + count
  }
}
