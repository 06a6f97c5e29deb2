/** Short runs with real processes. `faults.deep.test.ts` has the long ones, and those through PgBouncer. */
import t from 'tap'
import { chaos } from '../fixtures/chaos.js'
import { noPostgres } from '../fixtures/postgres.js'
import { runRounds } from '../fixtures/rounds.js'

t.setTimeout(300_000)
t.jobs = 2
const skip = noPostgres ?? false

t.test('each job has one outcome, though workers die and the database restarts', { skip }, async (t) => {
  for await (const { stored, violations } of chaos('postgres', 1, 1)) {
    t.ok(stored > 0)
    t.strictSame(violations, [])
  }
})

t.test('one process at a time holds a lock, though the database restarts', { skip }, async (t) => {
  const result = await runRounds({ engine: 'postgres', rounds: 100, faults: ['restart'], longMs: 1_000 })
  t.strictSame(result.violations, [])
  t.match(result, { overlaps: 0, refused: 0 })
})
