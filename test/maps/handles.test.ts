import type { EventEmitter } from 'node:events'
import t from 'tap'
import { Telepathine } from '../../lib/index.js'
import { SharedRegistry } from '../../lib/maps/shared.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { collectGarbage } from '../fixtures/garbage.js'
import { World } from '../fixtures/world.js'

const kinds = ['map', 'counter', 'presence'] as const
const eventOf = { map: 'change', counter: 'change', presence: 'join' }
const ignore = (): void => undefined
const open = (peer: Telepathine, kind: (typeof kinds)[number], name: string) =>
  (peer[kind] as (name: string) => EventEmitter & { name: string })(name)
const storeOf = (peer: Telepathine) =>
  (getPeerPort(peer).getInstance(SharedRegistry) as SharedRegistry).tables.peer.gossip.tables
const tablesOf = (peer: Telepathine): string[] => [...storeOf(peer).all()].map(({ name }) => name).filter(Boolean)

/** Passes a handle (a map, counter or presence object) to `use`, and returns only a weak reference to it. */
function used<T extends object>(get: () => T, use: (handle: T) => unknown): WeakRef<T> {
  const handle = get()
  use(handle)
  return new WeakRef(handle)
}

async function survivors(handles: readonly WeakRef<{ name: string }>[]): Promise<string[]> {
  await collectGarbage()
  return handles.flatMap((handle) => handle.deref()?.name ?? [])
}

t.test('reads, rejected writes and removed listeners leak no map, counter or presence objects', async (t) => {
  const peer = new Telepathine(0)
  const removals: ((emitter: EventEmitter, event: string) => unknown)[] = [
    (emitter, event) => emitter.on(event, ignore).off(event, ignore),
    (emitter, event) => emitter.once(event, ignore).removeListener(event, ignore),
    (emitter, event) => emitter.once(event, ignore).emit(event),
    (emitter, event) => emitter.on(event, ignore).removeAllListeners(),
  ]
  const handles = [
    used(
      () => peer.map('read'),
      (map) => [map.get('k'), map.has('k'), map.size, ...map, map.clear()],
    ),
    used(
      () => peer.map('watched'),
      (map) => map.watch().return?.(),
    ),
    used(
      () => peer.map('refused'),
      (map) => t.throws(() => map.set('k'.repeat(1e5), 1), { code: 'ERR_TOO_LARGE' }),
    ),
    used(
      () => peer.counter('sum'),
      (counter) => [counter.value, counter.delete()],
    ),
    used(
      () => peer.presence('list'),
      (list) => [list.list(), list.get('anna'), list.track('anna')()],
    ),
    ...kinds.flatMap((kind) =>
      removals.map((remove, i) =>
        used(
          () => open(peer, kind, `${kind} ${i}`),
          (handle) => remove(handle, eventOf[kind]),
        ),
      ),
    ),
  ]
  t.strictSame(await survivors(handles), [])
  t.strictSame(tablesOf(peer), [])
})

t.test('listeners, entries and settings survive when the application drops a shared object', async (t) => {
  const world = new World()
  const [a, b] = (await world.cluster(2)) as [Telepathine, Telepathine]
  const ways = ['on', 'addListener', 'prependListener', 'once', 'prependOnceListener'] as const
  let calls = 0
  for (const way of ways) {
    for (const kind of kinds) {
      const handle = open(b, kind, way).removeAllListeners()
      handle[way](eventOf[kind], () => calls++)
    }
  }
  const change = b.map('watched').watch().next()
  b.presence('tracked').track('anna')
  b.map('limit').setMaxListeners(99)
  b.map('short', { deletionMS: 20_000 })
  const held = b.counter('held')
  t.equal(held.value, 0)
  await collectGarbage()
  for (const name of [...ways, 'watched', 'short', 'held']) {
    a.map(name).set('k', 1)
    a.counter(name).add()
    a.presence(name).track('anna')
  }
  await world.run(50)
  t.equal(calls, ways.length * kinds.length)
  t.match(await change, { value: { key: 'k' } })
  t.equal(b.presence('tracked').get('anna').length, 1)
  t.equal(b.map('limit').getMaxListeners(), 99)
  t.equal(storeOf(b).known('M', 'short')?.deletionMs, 20_000)
  t.equal(b.counter('held'), held)
  t.equal(held.value, 1)
  await world.stop()
})

t.test('an unreferenced map or counter object is garbage-collected even if it has entries', async (t) => {
  const world = new World()
  const [a, b] = (await world.cluster(2)) as [Telepathine, Telepathine]
  const handles = [
    used(
      () => a.map('plain'),
      (map) => map.set('k', 1),
    ),
    used(
      () => a.counter('plain'),
      (counter) => [counter.add(2), counter.value],
    ),
    used(
      () => a.map('options', { deletionMS: 20_000 }),
      (map) => map.set('k', 1),
    ),
    used(
      () => a.map('later options'),
      (map) => [map.set('k', 1), a.map(map.name, { deletionMS: 20_000 })],
    ),
    used(
      () => a.counter('limit'),
      (counter) => counter.setMaxListeners(counter.getMaxListeners()),
    ),
    used(
      () => a.map('other event') as EventEmitter & { name: string },
      (map) => map.once(Symbol('own'), ignore),
    ),
  ]
  const iterators = [a.map('plain').entries()]
  t.strictSame(await survivors(handles), ['plain', 'options', 'later options', 'limit', 'other event'])
  t.strictSame([...iterators.pop()!], [['k', 1]])
  t.strictSame(await survivors(handles), ['options', 'later options', 'limit', 'other event'])
  const held = [a.map('plain'), a.counter('plain')] as const
  b.map('plain').set('other', 2)
  b.counter('plain').add(3)
  await collectGarbage()
  await world.run(50)
  t.strictSame([held[0].size, held[1].value], [2, 5])
  t.ok(held[0] === a.map('plain') && held[1] === a.counter('plain'))
  await world.stop()
})

t.test("a map's storage is freed when its last tombstone expires, and existing references keep working", async (t) => {
  const world = new World()
  const [peer] = (await world.cluster(1)) as [Telepathine]
  const held = peer.map('held', { deletionMS: 10_000 })
  const dropped = used(
    () => peer.map('dropped', { deletionMS: 10_000 }),
    (map) => map.delete('k'),
  )
  for (const round of [1, 2]) {
    const keys = held.keys()
    held.set('k', round)
    t.strictSame([held.get('k'), ...keys], [round, 'k'])
    held.clear()
    await world.run(21_000)
    t.strictSame(tablesOf(peer), [])
  }
  t.strictSame(await survivors([dropped]), [])
  t.equal(peer.map('held'), held)
  await world.stop()
})

t.test('a write gets a later timestamp than an expired tombstone, even one dated years ahead', async (t) => {
  const world = new World()
  const [peer] = (await world.cluster(1)) as [Telepathine]
  const ahead = world.peer(0, [peer.name], { clock: { ...world.clock, wall: () => world.clock.wall() + 1e11 } })
  await world.settle(ahead.start().joined())
  ahead.map('m', { deletionMS: 10_000 }).delete('k')
  await world.until(() => tablesOf(peer).length > 0)
  const stamp = (): number => {
    const table = storeOf(peer).known('M', 'm')!
    return table.timestampAt(table.find('k'))
  }
  const deleted = stamp()
  await world.run(21_000)
  t.strictSame(tablesOf(peer), [])
  peer.map('m').set('k', 1)
  t.ok(stamp() > deleted)
  await world.stop()
})

t.test("a map's storage is freed when its last tombstone is evicted", async (t) => {
  const world = new World()
  const [peer] = (await world.cluster(1, { maxSharedBytes: 1 << 16 })) as [Telepathine]
  for (let i = 0; i < 100; i++) peer.map(`${i}`).set('k', 1, world.clock.wall() + 10)
  await world.run(100)
  peer.map('last').set('k', 1)
  await world.run(100)
  t.ok(tablesOf(peer).length < 30)
  await world.stop()
})
