import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { readPage, type Block } from './fixtures/markdown.js'
import { Newcomer } from './fixtures/newcomer.js'
import { follow } from './fixtures/pages.js'
import { top } from './fixtures/script.js'
import { noPostgres, postgres } from './queue/fixtures/postgres.js'

const guides = readdirSync(join(top, 'docs'))
  .filter((file) => file.endsWith('.md'))
  .map((file) => `docs/${file}`)

t.jobs = 2
// many processes, one after the other
t.setTimeout(600_000)

for (const path of [...guides, 'SECURITY.md', 'CONTRIBUTING.md']) {
  t.test(`the code in ${path} runs as shown`, { timeout: 180_000 }, async (t) => {
    if (path !== 'docs/postgres.md') return follow(t, path)
    if (noPostgres !== undefined) return void t.pass(path, { skip: noPostgres })
    const server = await postgres()
    t.teardown(() => server.remove())
    return follow(t, path, { DATABASE_URL: server.url })
  })
}

t.test('the code in README.md runs as shown', { timeout: 180_000 }, async (t) => {
  const newcomer = await Newcomer.create(t)
  for (const name of ['socket.io', 'socket.io-adapter']) await newcomer.link(name)
  for (const block of readPage('README.md').blocks) {
    if (block.language !== 'text') await newcomer.follow(block.info === 'sample' ? asProgram(block) : block)
  }
  await newcomer.leave()
})

/** Gives a sample the imports and peers that it leaves out. Its comments `// → …` are the expected output. */
function asProgram(block: Block): Block {
  // without a queue, the stop below would report the states of entities as lost
  const options = block.code.includes('new Entities') ? "{ queue: await openQueue('memory:') }" : '{}'
  const code = `
    import { Server } from 'socket.io'
    import { Telepathine } from 'telepathine'
    import { defineEntity, Entities } from 'telepathine/entities'
    import { Simulation } from 'telepathine/simulation'
    import { createAdapter } from 'telepathine/socket.io'
    import { Dispatcher, openQueue } from 'telepathine/work'
    const peer = await new Telepathine(0).start().ready()
    const other = await new Telepathine(0, [peer.name]).start().joined()
    ${block.code.includes('new Dispatcher') ? '' : `const work = new Dispatcher(peer, ${options})`}
    ${block.code}
    await peer.stop()
    await other.stop()
    process.exit()`
  const prints = [...block.code.matchAll(/\/\/ → (.*)/g)].map(([, line]) => line).join('\n')
  return { ...block, code, prints }
}
