import t from 'tap'
import { openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { previousRelease } from '../../fixtures/release.js'
import { until } from '../../fixtures/until.js'
import { missing, nats } from '../../queue/fixtures/servers.js'
import { folder, peerWith } from '../fixtures/queued.js'
import { releasedWorker } from '../fixtures/released.js'
import { runTicks } from '../fixtures/ticks.js'

t.setTimeout(fileTimeoutMs)

t.test('enqueues exactly one job per second for 300 seconds while processes start and exit', async (t) => {
  const url = `file://${await folder(t)}`
  const result = await runTicks(() => openQueue(url), 300, 2)
  t.match(result, { missing: 0, doubled: 0 })
})

const { version } = previousRelease

for (const engine of ['file', 'nats'] as const) {
  const skip = engine === 'nats' && (missing('nats-server') ?? false)
  t.test(`a ${version} worker runs scheduled jobs while a lock is held (${engine} queue)`, { skip }, async (t) => {
    const server = engine === 'nats' ? await nats() : undefined
    if (server !== undefined) t.teardown(() => server.remove())
    const url = server?.url ?? `file://${await folder(t)}`
    const queue = await openQueue(url)
    const { work } = await peerWith(t, queue)
    const { child, lines } = await releasedWorker(t, url)
    await work.schedule('tick', 1_000)
    const unlocked = queue.lock('x', () => until(() => lines.length > 4))
    await unlocked
    const keys = lines.slice(1)
    t.ok(keys.every((key) => key.startsWith('schedule:')))
    t.equal(new Set(keys).size, keys.length)
    t.equal(child.exitCode, null)
    const token = await work.enqueue('tick', undefined, { key: 'own' })
    await work.outcome(token)
    // The worker's stdout can arrive later than the outcome.
    await until(() => lines.includes('own'))
  })
}

t.test(`a ${version} peer runs the schedules that the current code defined, and the reverse`, async (t) => {
  const url = `file://${await folder(t)}`
  const first = await peerWith(t, await openQueue(url))
  await first.work.schedule('tick', '0/1 * * * * *', undefined, { overlap: 'skip', expiresAfter: 60_000 })
  await first.work.schedule('tick', 1_000, undefined, { id: 'own' })
  await first.work.stop()
  const { lines } = await releasedWorker(t, url, 'schedules')
  t.ok(lines.includes('schedules old,tick,tick'))
  const plain = (): string[] => lines.filter((line) => /^schedule:\d/.test(line))
  await until(() => plain().length > 1)
  const { work } = await peerWith(t, await openQueue(url))
  await until(() => lines.filter((line) => line.startsWith('schedule:own:')).length > 2)
  t.equal(new Set(lines).size, lines.length)
  t.match(await work.schedules(), [
    { id: 'old', when: '0 3 29 2 *', overlap: 'allow' },
    { id: 'own', name: 'tick' },
    { id: 'tick', when: '0/1 * * * * *', overlap: 'skip', expiresAfter: 60_000 },
  ])
  t.strictSame(
    (await work.queues()).filter(({ name }) => name !== 'tick'),
    [],
    'no job has an id as its name',
  )
})
