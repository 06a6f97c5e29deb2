import t from 'tap'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { chaos } from '../queue/fixtures/chaos.js'
import { noPgbouncer } from '../queue/fixtures/postgres.js'
import { faultsOf, runRounds } from '../queue/fixtures/rounds.js'

t.setTimeout(fileTimeoutMs)
t.jobs = 2
const options = { skip: noPgbouncer ?? false }

for (const engine of ['postgres', 'pgbouncer', 'distant'] as const) {
  t.test(`${engine}: each job has exactly one outcome despite crashes and server restarts`, options, async (t) => {
    for await (const { seed, stored, violations } of chaos(engine, 2, 3)) {
      t.ok(stored > 0, `seed ${seed}: ${stored} jobs`)
      t.strictSame(violations, [], `node --import tsx test/queue/fixtures/chaos.ts ${engine} --seed ${seed}`)
    }
  })

  t.test(`${engine}: only one process at a time holds a lock, despite failures`, options, async (t) => {
    const { violations } = await runRounds({ engine, rounds: 300, faults: [...faultsOf(engine), 'restart'] })
    t.strictSame(violations, [])
  })
}
