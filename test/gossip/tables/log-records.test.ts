import t from 'tap'
import type { Telepathine } from '../../../lib/index.js'
import { certificatesOf } from '../../fixtures/tls.js'
import { MemoryTransport, World } from '../../fixtures/world.js'
import { long } from '../../fixtures/long.js'

for (const secured of [false, true]) {
  const network = secured ? 'with tls' : 'without tls'
  t.test(`a map entry keeps its original writer when it is copied between peers, ${network}`, async (t) => {
    const world = new World(1)
    world.wallOffset = Date.now()
    const start = (...seeds: string[]): Telepathine => {
      const transport = Object.assign(new MemoryTransport(world), { renew: () => {} })
      return world.peer(0, seeds, secured ? { tls: certificatesOf('one'), transport } : {}).start()
    }
    const a = await world.settle(start().ready())
    const b = start(a.name)
    await world.until(() => a.livePeers().length === 1 && b.livePeers().length === 1)
    for (let i = 0; i < 5; i++) a.map('m').set(`key ${i}`, i)
    await world.run(500)
    const writer = a.name
    await world.settle(a.stop())
    await world.run(5_000)
    const late = start(b.name)
    await world.until(() => late.livePeers().length === 1 && late.map('m').size === 5)
    const entry = late.map('m').entry('key 3')
    t.match(entry, { value: 3, by: writer })
    const later = await world.settle(start(late.name).joined())
    t.match(later.map('m').entry('key 4'), { value: 4, by: writer })
    await world.stop()
  })
}

long('a joining peer merges the same entries with and without a change listener', async (t) => {
  const world = new World(1)
  const [a, b] = (await world.cluster(2)) as [Telepathine, Telepathine]
  const count = 6_000
  const keyOf = (i: number): string => `${i % 4 === 0 ? 'key' : 'ключ 😀'} ${i}`
  const soon = world.clock.wall() + 60_000
  for (let i = 0; i < count; i++) a.map('größe').set(keyOf(i), 'x'.repeat(100), i % 3 === 0 ? soon : undefined)
  await world.run(2_000)
  for (let i = 0; i < count; i += 10) b.map('größe').delete(keyOf(i))
  for (let i = 1; i < count; i += 10) b.map('größe').set(keyOf(i), i)

  const [quiet, listening] = [world.peer(0, [a.name]), world.peer(0, [a.name])]
  const reported = new Map<string, unknown>()
  listening.map('größe').on('change', (key, value) => {
    if (value === undefined) reported.delete(key)
    else reported.set(key, value)
  })
  await world.settle(Promise.all([quiet.start().joined(), listening.start().joined()]))

  for (const [ms, size] of [
    [5_000, 5_400],
    [60_000, 3_800],
  ] as const) {
    await world.run(ms)
    const expected = JSON.stringify(Array.from(b.map('größe')).toSorted())
    t.strictSame(
      [b, quiet, listening].map((peer) => peer.map('größe').size),
      [size, size, size],
    )
    t.ok(JSON.stringify(Array.from(quiet.map('größe')).toSorted()) === expected, 'the map without a listener is right')
    t.ok(JSON.stringify([...reported].toSorted()) === expected, 'the listener was notified of every entry')
  }
  await world.stop()
})

t.test('a joining peer distinguishes maps with similar names, including non-ASCII ones', async (t) => {
  const world = new World(1)
  const [a] = (await world.cluster(1)) as [Telepathine]
  // The last name is the UTF-8 encoding of 'ö', misread as Latin-1.
  const names = ['m', 'mm', 'n', 'm', 'ö', 'Ã¶']
  for (let i = 0; i < 600; i++) {
    const key = i % 7 === 0 ? `ключ ${i}` : i === 1 ? 'm' : `key ${i}`
    a.map(names[i % names.length] as string).set(key, i)
    if (i % 5 === 0) a.set(`\0Mm\0own ${i}`, 0)
    if (i % 11 === 0) a.counter('m').add(1)
  }
  const newcomer = world.peer(0, [a.name])
  let ownKeys = 0
  newcomer.on('set', () => ownKeys++)
  await world.settle(newcomer.start().joined())
  const contents = (peer: Telepathine) => names.map((name) => Array.from(peer.map(name)).toSorted())
  t.strictSame(contents(newcomer), contents(a))
  t.strictSame(
    names.map((name) => newcomer.map(name).size),
    [200, 100, 100, 200, 100, 100],
  )
  t.equal(newcomer.counter('m').value, 55)
  t.equal(ownKeys, 120, 'keys that only look like entries are reported')
  await world.stop()
})

t.test('with tls, keys and map entries written before start() are readable and get signed', async (t) => {
  const world = new World(1)
  world.wallOffset = Date.now()
  const make = (...seeds: string[]): Telepathine => {
    const transport = Object.assign(new MemoryTransport(world), { renew: () => {} })
    return world.peer(0, seeds, { tls: certificatesOf('one'), transport })
  }
  const a = make()
  a.set('key', 'own')
  a.map('m').set('key', 'shared')
  t.strictSame([a.get('key'), a.map('m').get('key')], ['own', 'shared'])
  await world.settle(a.start().joined())
  const b = await world.settle(make(a.name).start().joined())
  t.equal(b.getRemote(a.name, 'key'), 'own')
  await world.run(5_000)
  const c = await world.settle(make(b.name).start().joined())
  t.match(c.map('m').entry('key'), { value: 'shared', by: a.name })
  await world.stop()
})
