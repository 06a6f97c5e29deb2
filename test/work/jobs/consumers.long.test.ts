/** Tests workers from the previous release that share a queue with the current version. */
import t from 'tap'
import { openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { missing, nats } from '../../queue/fixtures/servers.js'
import { folder, peerWith } from '../fixtures/queued.js'
import { releasedWorker } from '../fixtures/released.js'

t.setTimeout(fileTimeoutMs)
t.jobs = 2

for (const engine of ['file', 'nats'] as const) {
  const skip = engine === 'nats' && (missing('nats-server') ?? false)
  t.test(`a worker on the previous release runs jobs that have dependents (${engine} queue)`, { skip }, async (t) => {
    const server = engine === 'nats' ? await nats() : undefined
    if (server !== undefined) t.teardown(() => server.remove())
    const url = server?.url ?? `file://${await folder(t)}`
    const { work } = await peerWith(t, await openQueue(url))
    await work.limit('tick', 100)
    await work.pause('other')
    await work.cancel(await work.enqueue('tick', '', { key: 'cancelled' }))
    const { lines } = await releasedWorker(t, url)
    const first = await work.enqueue('tick', '', { key: 'first', delay: 200 })
    const second = await work.enqueue('own', '', { key: 'second', after: [first] })
    const third = await work.enqueue('tick', '', { key: 'third', after: [second] })
    work.serve('own', () => work.peek(first), { durable: true })
    t.ok(await work.outcome(second), 'its predecessor was done')
    await work.outcome(third)
    await until(() => lines.length >= 3)
    t.strictSame(lines, ['ready', 'first', 'third'])
  })
}
