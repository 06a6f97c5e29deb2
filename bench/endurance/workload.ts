/** Draws the operations. They depend on the seed and the round alone, never on a result. */
import { randomChance, type Random } from '../../lib/common/pure/random.js'
import type { Incarnation } from './messages.js'
import { maxAttempts, type Operation, type Write } from './operations.js'

/** Each round brings a new counter and a new map. They are written for 4 rounds, and most are cleared at 30. */
const [writtenRounds, clearedAge, reusedAge] = [4, 30, 40]
const lifetimeMs = 150
const permanentTables = ['counter total', 'map settings']

let lastId = 0

const tablesForRound = (round: number): string[] => (round < 0 ? [] : [`counter views-${round}`, `map room-${round}`])

/** The shared tables that a round may change. */
export function activeTables(round: number): string[] {
  const ages = [...Array(writtenRounds).keys(), clearedAge, reusedAge]
  return [...permanentTables, ...ages.flatMap((age) => tablesForRound(round - age))]
}

/** The shared tables that no round changes any more. */
export const retiredTables = (round: number): string[] =>
  Array.from({ length: round - reusedAge }, (_, old) => tablesForRound(old)).flat()

/** Every shared table that has been used up to a round. */
export const allTables = (round: number): string[] => [
  ...permanentTables,
  ...Array.from({ length: round + 1 }, (_, each) => tablesForRound(each)).flat(),
]

/** Clears nine of ten old tables, and uses some cleared counters again. */
export function generateCleanup(random: Random, round: number): Write[] {
  const cleared = round % 10 === 0 ? [] : tablesForRound(round - clearedAge)
  const reused = randomChance(random, 0.1) ? tablesForRound(round - reusedAge).slice(0, 1) : []
  return [
    ...cleared.map((table): Write => ({ kind: 'clear', id: ++lastId, table })),
    ...reused.map((table): Write => ({ kind: 'add', id: ++lastId, table, amount: 1 })),
  ]
}

/** Draws what a process does in one step: a write to its keys, to a map and to a counter, and some messages. */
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
