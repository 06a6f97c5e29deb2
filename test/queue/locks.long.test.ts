import t from 'tap'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { faultsOf, runRounds } from './fixtures/rounds.js'
import { missing } from './fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

for (const engine of ['file', 'nats'] as const) {
  const skip = engine === 'nats' && (missing('nats-server') ?? false)
  t.test(`a lock on a ${engine} queue stays exclusive despite failures`, { skip }, async (t) => {
    const calm = await runRounds({ engine, rounds: 100, faults: [] })
    t.match(calm, { overlaps: 0, refused: 0, violations: [] })
    const { violations } = await runRounds({ engine, rounds: 300, faults: faultsOf(engine) })
    t.strictSame(violations, [])
  })
}
