import t from 'tap'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { noPostgres } from '../queue/fixtures/postgres.js'
import { replaceJoinAndKill } from './fixtures/entities/story.js'

t.setTimeout(fileTimeoutMs)
t.jobs = 2

for (const engine of ['file', 'PostgreSQL'] as const) {
  const options = { skip: engine === 'PostgreSQL' && (noPostgres ?? false), timeout: 900_000 }
  t.test(
    `${engine}: eight entity hosts lose no acknowledged writes during a deploy, a scale-up and crashes`,
    options,
    (t) => replaceJoinAndKill(t, { engine, size: 8, calls: 60, kills: 4, probes: 4_000 }),
  )
}
