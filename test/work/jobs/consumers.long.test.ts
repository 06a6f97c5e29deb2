/** Tests workers from earlier releases that share a queue with the current version. */
import t from 'tap'
import { openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { mixedClusterReleases } from '../../fixtures/release.js'
import { until } from '../../fixtures/until.js'
import { missing, nats } from '../../queue/fixtures/servers.js'
import { folder, peerWith } from '../fixtures/queued.js'
import { releasedWorker } from '../fixtures/released.js'

t.setTimeout(fileTimeoutMs)
t.jobs = 2

for (const { version, commit } of mixedClusterReleases) {
  for (const engine of ['file', 'nats'] as const) {
    const skip = engine === 'nats' && (missing('nats-server') ?? false)
    t.test(`a worker on release ${version} runs jobs that have dependents (${engine} queue)`, { skip }, async (t) => {
      const server = engine === 'nats' ? await nats() : undefined
      if (server !== undefined) t.teardown(() => server.remove())
      const url = server?.url ?? `file://${await folder(t)}`
      const { work } = await peerWith(t, await openQueue(url))
      await work.limit('tick', 100)
      await work.pause('other')
      await work.cancel(await work.enqueue('tick', '', { key: 'cancelled' }))
      const { lines } = await releasedWorker(t, commit, url)
      const first = await work.enqueue('tick', '', { key: 'first', delay: 200 })
      const second = await work.enqueue('own', '', { key: 'second', after: [first] })
      const third = await work.enqueue('tick', '', { key: 'third', after: [second] })
      work.serve('own', () => work.peek(first), { durable: true })
      t.ok(await work.outcome(second), 'its predecessor was done')
      // Release 1.0.0 can't decode a job that has dependencies.
      if (version === '1.0.0') await t.rejects(work.outcome(third), { code: 'ERR_VALUE' })
      else await work.outcome(third)
      const expected = version === '1.0.0' ? ['ready', 'first'] : ['ready', 'first', 'third']
      await until(() => lines.length >= expected.length)
      t.strictSame(lines, expected)
    })
  }
}
