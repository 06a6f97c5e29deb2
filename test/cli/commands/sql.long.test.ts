import t from 'tap'
import { Telepathine } from '../../../lib/index.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { noPostgres, postgres, sql } from '../../queue/fixtures/postgres.js'
import { telepathine } from '../fixtures/run.js'

t.setTimeout(fileTimeoutMs)

t.test('the printed SQL lets a role without DDL privileges run jobs', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())
  await sql(server.url, `CREATE ROLE worker LOGIN PASSWORD 'plain'`)
  const url = server.url.replace(/\/\/.*@/, '//worker:plain@')
  await t.rejects(openQueue(url, { name: 'My-app' }), { code: 'ERR_QUEUE', message: /telepathine sql My-app/ })
  const { code, stdout } = await telepathine(t, ['sql', 'My-app'])
  t.equal(code, 0)
  await sql(server.url, stdout)
  for (const [grant] of stdout.matchAll(/grant .* to <role>/g)) await sql(server.url, grant.replace('<role>', 'worker'))
  const queue = await openQueue(url, { name: 'My-app' })
  const peer = await new Telepathine(0).start().ready()
  const work = new Dispatcher(peer, { queue })
  work.serve('double', (n: number) => 2 * n, { durable: true })
  t.equal(await work.outcome(await work.enqueue('double', 21)), 42)
  await work.stop()
  await queue.close()
  await peer.stop()
})

t.test('prints no SQL for an invalid queue name', async (t) => {
  const stderr = /^telepathine: option name must be 1 to 32 letters/
  const result = await telepathine(t, ['sql', 'a"b'])
  t.match(result, { code: 1, stderr })
  t.equal(result.stdout, '')
})
