import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { fileTimeoutMs } from './fixtures/limits.js'
import { runGuide } from './fixtures/pages.js'
import { projectRoot } from './fixtures/script.js'
import { noPostgres, postgres } from './queue/fixtures/postgres.js'

const guides = readdirSync(join(projectRoot, 'docs'))
  .filter((file) => file.endsWith('.md'))
  .map((file) => `docs/${file}`)
const chosen = process.env['TELEPATHINE_PAGES']?.match(/\S+/g)

t.jobs = 2
t.setTimeout(fileTimeoutMs)

for (const path of chosen ?? ['README.md', ...guides, 'SECURITY.md', 'CONTRIBUTING.md', 'simulation/README.md']) {
  t.test(`the code in ${path} runs as shown`, async (t) => {
    if (path !== 'docs/postgres.md') return runGuide(t, path)
    if (noPostgres !== undefined) return void t.pass(path, { skip: noPostgres })
    const server = await postgres()
    t.teardown(() => server.remove())
    return runGuide(t, path, { DATABASE_URL: server.url })
  })
}
