/** Tests a cluster that mixes entity hosts from the previous release and the current version. */
import { join } from 'node:path'
import t, { type Test } from 'tap'
import * as entities from '../../lib/entities/index.js'
import * as core from '../../lib/index.js'
import * as work from '../../lib/work/index.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { releasedPackage } from '../fixtures/release.js'
import { until } from '../fixtures/until.js'
import { noPostgres, postgres } from '../queue/fixtures/postgres.js'

t.setTimeout(fileTimeoutMs)

const present = { ...core, ...work, ...entities }
const folder = join(await releasedPackage(), 'dist/lib')
const modules = await Promise.all(['', 'work', 'entities'].map((name) => import(join(folder, name, 'index.js'))))
const released = Object.assign({}, ...modules) as typeof present
const keys = Array.from({ length: 40 }, (_, at) => `key ${at}`)

async function start(t: Test, library: typeof present, url: string | undefined, seeds: string[] = []) {
  const queue = url === undefined ? undefined : await library.openQueue(url)
  const peer = await new library.Telepathine(0, seeds).start().joined()
  const type = library.defineEntity('counter', {
    state: () => 0,
    methods: { add: (entity) => ++entity.state, keep: (entity, isKept: boolean) => entity.keepOpen(isKept) },
  })
  const counters = new library.Entities(new library.Dispatcher(peer, { queue }), type)
  const stop = () => peer.stop().then(() => queue?.close())
  t.teardown(stop)
  return { name: peer.name, counters, stop }
}

async function upgradeAndReturn(t: Test, url?: string): Promise<void> {
  type Host = Awaited<ReturnType<typeof start>>
  let rounds = 0
  const addAll = async (...hosts: Host[]): Promise<void> => {
    const results = await Promise.all(hosts.flatMap(({ counters }) => keys.map((key) => counters.get(key).add())))
    rounds += hosts.length
    const highest = keys.map((_, at) => Math.max(...results.filter((_, i) => i % keys.length === at)))
    t.strictSame(new Set(highest), new Set([rounds]))
  }
  const old = await start(t, released, url)
  await addAll(old)
  await Promise.all(keys.map((key) => old.counters.get(key).keep(true)))
  const next = await start(t, present, url, [old.name])
  await until(() => next.counters.stats.open > 0 && next.counters.stats.open + old.counters.stats.open === keys.length)
  await addAll(old, next)
  const reads = await Promise.all([old, next].flatMap(({ counters }) => keys.map((key) => counters.read(key))))
  t.strictSame(new Set(reads.map((read) => read?.state)), new Set([rounds]))
  await old.stop()
  await until(() => next.counters.stats.open === keys.length)
  t.strictSame((await next.counters.keys()).keys.toSorted(), keys.toSorted())
  await addAll(next)
  const back = await start(t, released, url, [next.name])
  await until(() => back.counters.stats.open > 0)
  await addAll(next, back)
  await next.stop()
  await until(() => back.counters.stats.open === keys.length)
  await addAll(back)
}

t.test('entity state and keepOpen() survive an upgrade and a rollback, without a queue', (t) => upgradeAndReturn(t))

t.test('entity state survives an upgrade and a rollback, with a directory', (t) =>
  upgradeAndReturn(t, `file:${t.testdir()}`),
)

t.test('entity state survives an upgrade and a rollback', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())
  await t.test('entity hosts on both releases work together in one cluster', (t) => upgradeAndReturn(t, server.url))
})
