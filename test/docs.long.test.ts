import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { follow } from './fixtures/pages.js'
import { top } from './fixtures/script.js'
import { noPostgres, postgres } from './queue/fixtures/postgres.js'

const guides = readdirSync(join(top, 'docs'))
  .filter((file) => file.endsWith('.md'))
  .map((file) => `docs/${file}`)

t.jobs = 2
// many processes, one after the other
t.setTimeout(600_000)

for (const path of ['README.md', ...guides, 'SECURITY.md', 'CONTRIBUTING.md']) {
  t.test(`the code in ${path} runs as shown`, { timeout: 180_000 }, async (t) => {
    if (path !== 'docs/postgres.md') return follow(t, path)
    if (noPostgres !== undefined) return void t.pass(path, { skip: noPostgres })
    const server = await postgres()
    t.teardown(() => server.remove())
    return follow(t, path, { DATABASE_URL: server.url })
  })
}
