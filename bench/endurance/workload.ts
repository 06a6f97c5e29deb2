/** Generates the soak test's operations. They depend only on the random seed and the round, never on a result. */
import { randomChance, type Random } from '../../lib/common/pure/random.js'
import type { Incarnation } from './messages.js'
import { maxAttempts, type Operation, type Write } from './operations.js'

/**
 * The lifecycle of the soak test's tables, in test rounds. Each round creates a new counter and a new map, which are
 * written to for `writtenRounds` rounds. Most are cleared after `clearedAge` rounds, and some counters are reused after
 * `reusedAge` rounds.
 */
const [writtenRounds, clearedAge, reusedAge] = [4, 30, 40]
const lifetimeMs = 150
const permanentTables = ['counter total', 'map settings']

let lastId = 0

const tablesForRound = (round: number): string[] => (round < 0 ? [] : [`counter views-${round}`, `map room-${round}`])

/** Returns the shared tables that a round can modify. */
export function activeTables(round: number): string[] {
  const ages = [...Array(writtenRounds).keys(), clearedAge, reusedAge]
  return [...permanentTables, ...ages.flatMap((age) => tablesForRound(round - age))]
}

/** Returns the shared tables that are no longer modified as of this round. */
export const retiredTables = (round: number): string[] =>
  Array.from({ length: round - reusedAge }, (_, old) => tablesForRound(old)).flat()

/** Returns every shared table that has been used up to and including this round. */
export const allTables = (round: number): string[] => [
  ...permanentTables,
  ...Array.from({ length: round + 1 }, (_, each) => tablesForRound(each)).flat(),
]

/**
 * Generates the writes that clear old tables, which happens in nine out of ten test rounds. Occasionally, it also adds
 * to a counter that was cleared earlier.
 */
export function generateCleanup(random: Random, round: number): Write[] {
  const cleared = round % 10 === 0 ? [] : tablesForRound(round - clearedAge)
  const reused = randomChance(random, 0.1) ? tablesForRound(round - reusedAge).slice(0, 1) : []
  return [
    ...cleared.map((table): Write => ({ kind: 'clear', id: ++lastId, table })),
    ...reused.map((table): Write => ({ kind: 'add', id: ++lastId, table, amount: 1 })),
  ]
}

/**
 * Generates a process's operations for one step: a write to its keys, to a map and to a counter, plus some messages.
 */
export function generateStep(random: Random, round: number, { serial, name, saidAt }: Incarnation): Operation[] {
  const change = (table: string, keyCount: number): Write => {
    const [id, key, dice] = [++lastId, `k${random.below(keyCount)}`, random.unit()]
    if (dice < 0.2) return { kind: 'delete', id, table, key }
    return { kind: 'set', id, table, key, ...(dice < 0.3 && { lifetimeMs }) }
  }
  const recent = Math.max(0, round - random.below(writtenRounds))
  const counter = randomChance(random, 0.2) ? 'counter total' : `counter views-${recent}`
  const operations: Operation[] = [
    change(`keys ${name}`, 30),
    randomChance(random, 0.5) ? change('map settings', 100) : change(`map room-${recent}`, 5),
    { kind: 'add', id: ++lastId, table: counter, amount: random.below(1_000) - 100 },
    { kind: 'say', id: ++lastId, sender: serial, serial: saidAt.length + 1 },
  ]
  if (randomChance(random, 0.8)) {
    operations.push({
      kind: 'call',
      id: ++lastId,
      throws: randomChance(random, 0.02),
      idempotent: randomChance(random, 0.3),
    })
  }
  if (randomChance(random, 0.2)) {
    const failures = randomChance(random, 0.02) ? maxAttempts : Number(randomChance(random, 0.2))
    operations.push({ kind: 'job', id: ++lastId, failures })
  }
  return operations
}
