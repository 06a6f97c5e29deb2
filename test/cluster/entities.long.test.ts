/** Tests entities in real processes. `entities.deep.test.ts` runs the same scenario with eight hosts. */
import t from 'tap'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { noPostgres } from '../queue/fixtures/postgres.js'
import { replaceJoinAndKill } from './fixtures/entities/story.js'

t.setTimeout(fileTimeoutMs)
t.jobs = 2

for (const engine of ['file', 'PostgreSQL'] as const) {
  const options = { skip: engine === 'PostgreSQL' && (noPostgres ?? false), timeout: 300_000 }
  t.test(
    `${engine}: two entity hosts lose no acknowledged writes during a deploy, a scale-up and crashes`,
    options,
    (t) => replaceJoinAndKill(t, { engine, size: 2, calls: 40, kills: 1, probes: 500 }),
  )
}
