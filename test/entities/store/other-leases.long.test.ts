/**
 * Tests leases whose holders run elsewhere: leases copied into a backup, and leases held in containers that have their
 * own loopback interface.
 */
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { deferred } from '../../../lib/common/async/wait.js'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import { Telepathine, type TelepathineOptions } from '../../../lib/index.js'
import { Dispatcher, openQueue, type Queue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { noPostgres, postgres, sql } from '../../queue/fixtures/postgres.js'

t.setTimeout(fileTimeoutMs)
t.jobs = 4

const Counter = defineEntity('counter', { state: () => ({ n: 0 }), methods: { add: (entity) => ++entity.state.n } })

/**
 * Starts a peer that hosts counter entities.
 *
 * @param options the peer's options. Set `bind` to simulate a container's separate network.
 */
async function host(
  t: Test,
  where: string | Queue,
  timeout = 25_000,
  port = 0,
  options: TelepathineOptions = {},
  seeds: string[] = [],
) {
  const queue = typeof where === 'string' ? await openQueue(`file:${where}`) : where
  const peer = await new Telepathine(port, seeds, options).start().joined()
  const work = new Dispatcher(peer, { queue })
  t.teardown(async () => {
    await work.stop()
    await queue.close()
    await peer.stop()
  })
  return { queue, peer, work, tea: new Entities(work, Counter).get('tea', { timeout }) }
}

t.test('a host that opens a queue backup uses the copied states, without affecting the original queue', async (t) => {
  const folder = t.testdir()
  const original = await host(t, join(folder, 'original'))
  await original.tea.add()
  await original.queue.backup(join(folder, 'copy'))
  await Promise.all([original.tea.add(), original.tea.add()])
  const copy = await host(t, join(folder, 'copy'))
  t.equal(await copy.tea.add(), 2)
  t.equal(await original.tea.add(), 4)
  t.strictSame(copy.peer.livePeers(), [])
})

t.test('a host does not connect to an unknown peer that holds a lease, because the queue may be a copy', async (t) => {
  const queue = await openQueue('memory:')
  const original = await host(t, queue)
  await original.tea.add()
  const stranger = await host(t, queue, 4_000)
  await t.rejects(stranger.tea.add(), { code: 'ERR_TIMEOUT', maybeExecuted: false })
  t.strictSame(stranger.peer.livePeers(), [])
  t.equal(await original.tea.add(), 2)
})

/** Returns peer options that collect the peer's warnings in `lines`. */
function logging(lines: string[]): TelepathineOptions {
  return { logger: { warn: (line) => lines.push(line), info: () => undefined } }
}

const container = { address: '127.0.0.1', bind: '::1' }

t.test('a host warns about a running host with the same name, and takes over only after that one stops', async (t) => {
  const queue = await openQueue('memory:')
  const lines: string[] = []
  const old = await host(t, queue)
  await old.tea.add()
  const next = await host(t, queue, 2_000, old.peer.port, { ...container, ...logging(lines) })
  await t.rejects(next.tea.add(), { code: 'ERR_TIMEOUT', maybeExecuted: false })
  await until(() => lines.some((line) => line.includes(`is also named ${old.peer.name}`)))
  t.equal(await old.tea.add(), 2)
  await old.peer.stop()
  t.equal(await next.tea.add(), 3)
})

t.test('a host in another container keeps its lease, even though connections to its address are refused', async (t) => {
  const folder = t.testdir()
  const old = await host(t, folder, 25_000, 0, container)
  await old.tea.add()
  const next = await host(t, old.queue, 2_000)
  await t.rejects(next.tea.add(), { code: 'ERR_TIMEOUT', maybeExecuted: false })
  t.equal(await old.tea.add(), 2)
})

t.test('on PostgreSQL', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())

  await t.test('a host on a copy of the database stays on standby, and logs a warning', async (t) => {
    const url = await server.fresh()
    const first = await host(t, await openQueue(url))
    await first.tea.add()
    await first.peer.stop()
    await first.queue.close()
    await sql(server.url, `create database copy template ${new URL(url).pathname.slice(1)}`)
    const original = await host(t, await openQueue(url))
    t.equal(await original.tea.add(), 2)
    const lines: string[] = []
    const copyUrl = Object.assign(new URL(url), { pathname: '/copy' }).href
    const copy = await host(t, await openQueue(copyUrl), 25_000, 0, logging(lines), [original.peer.name])
    await until(() => lines.some((line) => line.includes('a different copy of its database')))
    t.equal(await copy.tea.add(), 3)
  })

  await t.test("a peer with the same name does not take over a running process's job or lock", async (t) => {
    const url = await server.fresh()
    const old = await host(t, await openQueue(url))
    const { promise: released, resolve: release } = deferred()
    const runs: string[] = []
    const serve = ({ work }: typeof old, name: string) =>
      work.serve('job', (waits: boolean) => (runs.push(name), waits && released), { durable: true, concurrency: 1 })
    serve(old, 'old')
    const token = await old.work.enqueue('job', true)
    const held = old.queue.lock('lock', () => (runs.push('lock'), released))
    await until(() => runs.length === 2)
    const next = await host(t, await openQueue(url), 25_000, old.peer.port, container)
    serve(next, 'next')
    await next.work.outcome(await next.work.enqueue('job', false))
    await t.rejects(
      next.queue.lock('lock', () => undefined, { wait: 2_000 }),
      { code: 'ERR_BUSY' },
    )
    release()
    await Promise.all([held, old.work.outcome(token)])
    t.strictSame(runs.toSorted(), ['lock', 'next', 'old'])
  })
})
