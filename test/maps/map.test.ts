import { once } from 'node:events'
import t from 'tap'
import { Column } from '../../lib/gossip/state/columns.js'
import type { SharedChange, SharedMap, Telepathine } from '../../lib/index.js'
import { SharedRegistry } from '../../lib/maps/shared.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { Simulation } from '../../simulation/index.js'
import { World } from '../fixtures/world.js'

t.test('every peer reads and changes the same map', async (t) => {
  const world = new World(1)
  const [a, b, c] = (await world.cluster(3)) as [Telepathine, Telepathine, Telepathine]
  const maps = [a, b, c].map((peer) => peer.map<string>('settings'))
  const [first, second, third] = maps as [
    (typeof maps)[0] & object,
    (typeof maps)[0] & object,
    (typeof maps)[0] & object,
  ]
  const changes: unknown[][] = []
  third.on('change', (...change) => changes.push(change))
  t.equal(a.map('settings'), first, 'the same object for the same name')
  first.set('mode', 'day')
  second.set('colour', 'red')
  await world.run(50)
  second.set('mode', 'night')
  await world.run(50)
  for (const map of maps) {
    t.strictSame([...map].toSorted(), [
      ['colour', 'red'],
      ['mode', 'night'],
    ])
    t.strictSame([map.size, map.has('mode'), map.has('x'), map.get('x')], [2, true, false, undefined])
  }
  t.equal(first.delete('mode'), true)
  await world.run(50)
  t.equal(second.delete('mode'), false)
  t.strictSame(
    maps.map((map) => [...map.keys()]),
    [['colour'], ['colour'], ['colour']],
  )
  t.strictSame(
    changes.toSorted(),
    [
      ['colour', 'red', b.name, undefined],
      ['mode', 'day', a.name, undefined],
      ['mode', 'night', b.name, undefined],
      ['mode', undefined, a.name, undefined],
    ].toSorted(),
  )
  t.strictSame(
    [a, b, c].flatMap((peer) => [peer.keys(), peer.getRemoteKeys(a.name)]),
    [[], [], [], [], [], []],
  )
  await world.stop()
})

t.test('a map outlives its writers, and a joining peer receives all of it', async (t) => {
  const world = new World(2)
  const [a, b, c] = (await world.cluster(3)) as [Telepathine, Telepathine, Telepathine]
  for (let i = 0; i < 50; i++) a.map('m').set(`key ${i}`, i)
  a.map('m').delete('key 7')
  await world.run(50)
  await world.settle(a.stop())
  await world.run(10_000)
  const late = world.peer(0, [c.name]).start()
  await world.until(() => late.livePeers().length === 2)
  await world.settle(b.stop())
  await world.settle(c.stop())
  await world.run(10_000)
  t.equal(late.map('m').size, 49)
  t.equal(late.map('m').get('key 7'), undefined)
  t.equal(late.map('m').get('key 42'), 42)
  await world.stop()
})

t.test('a process that crashes and restarts gets its entries back', async (t) => {
  const sim = new Simulation({ peers: 3, seed: 1 })
  await sim.run(1_000)
  for (let i = 0; i < 50; i++) sim.peers[1]?.map('m').set(`key ${i}`, i)
  await sim.run(100)
  sim.crash(1)
  const again = sim.restart(1)
  await sim.run(500)
  t.strictSame(
    [again, ...sim.peers].map((peer) => peer.map('m').size),
    [50, 50, 50, 50],
  )
  t.strictSame(sim.violations, [])
})

t.test('a write always wins over a value that the writer has seen, regardless of clock skew', async (t) => {
  const world = new World(3)
  const [a] = (await world.cluster(1)) as [Telepathine]
  const clock = { ...world.clock, wall: () => world.clock.wall() + 400 * 86_400_000 }
  const early = world.peer(0, [a.name], { clock }).start()
  await world.until(() => early.livePeers().length === 1 && a.livePeers().length === 1)
  early.map('m').set('x', 'from next year')
  await world.run(50)
  a.map('m').set('x', 'now')
  await world.run(50)
  t.strictSame(
    [a, early].map((peer) => peer.map('m').get('x')),
    ['now', 'now'],
  )
  a.map('m').delete('x')
  await world.run(50)
  t.strictSame(
    [a, early].map((peer) => peer.map('m').get('x')),
    [undefined, undefined],
  )
  await world.stop()
})

t.test('keys expire on all peers, and no earlier value reappears', async (t) => {
  const world = new World(4)
  const [a, b] = (await world.cluster(2)) as [Telepathine, Telepathine]
  a.map('m').set('x', 'for ever')
  await world.run(50)
  const seen: unknown[] = []
  a.map('m').on('change', (key, value, by) => seen.push([key, value, by]))
  b.map('m').set('x', 'lease', world.clock.wall() + 1_000)
  await world.run(500)
  t.strictSame(
    [a, b].map((peer) => peer.map('m').get('x')),
    ['lease', 'lease'],
  )
  await world.run(600)
  t.strictSame(
    [a, b].map((peer) => peer.map('m').size),
    [0, 0],
  )
  await world.run(120_000)
  t.strictSame(
    [a, b].map((peer) => peer.map('m').has('x')),
    [false, false],
  )
  t.strictSame(seen, [
    ['x', 'lease', b.name],
    ['x', undefined, b.name],
  ])
  t.equal(b.map('m').set('x', 1, world.clock.wall() - 1), true, 'a time that has passed deletes the key')
  t.equal(b.map('m').has('x'), false)
  await world.stop()
})

t.test('watch() yields the changes that match its pattern, until the peer stops', async (t) => {
  const world = new World(5)
  const [a, b] = (await world.cluster(2)) as [Telepathine, Telepathine]
  const found: SharedChange[] = []
  const done = (async () => {
    for await (const change of a.map('m').watch('rate:*')) found.push(change)
  })()
  b.map('m').set('rate:eur', 1.1)
  b.map('m').set('other', 1)
  await world.run(50)
  b.map('m').delete('rate:eur')
  await world.run(50)
  await world.stop()
  await done
  t.strictSame(
    found.map(({ key, value, by }) => [key, value, by]),
    [
      ['rate:eur', 1.1, b.name],
      ['rate:eur', undefined, b.name],
    ],
  )
})

t.test('a map works before start(), and keeps locally written entries across a restart', async (t) => {
  const world = new World(6)
  const a = world.peer()
  a.map('m').set('x', 1)
  t.equal(a.map('m').get('x'), 1)
  await world.settle(a.start().ready())
  t.strictSame([...a.map('m').entries()], [['x', 1]])
  const changed = once(a.map('m'), 'change')
  a.map('m').set('x', 2)
  t.strictSame(await changed, ['x', 2, a.name, undefined])
  await world.settle(a.stop())
  t.throws(() => a.map('m').set('x', 3), { code: 'ERR_STOPPED' })
  t.equal(a.map('m').get('x'), 2)
  await world.settle(a.start().ready())
  t.equal(a.map('m').get('x'), 2)
  await world.stop()
})

t.test('rejects invalid names, options and values', async (t) => {
  const world = new World(7)
  const a = world.peer()
  t.throws(() => a.map(''), { code: 'ERR_KEY' })
  t.throws(() => a.map('a\0b'), { code: 'ERR_KEY' })
  t.throws(() => a.map('m', { deletionMS: -1 }), { code: 'ERR_OPTION' })
  t.throws(() => a.map('m', { deleteMS: 1 } as object), { code: 'ERR_OPTION' })
  t.throws(() => a.map('m').set('', 1), { code: 'ERR_KEY' })
  t.throws(() => a.map('m').set('x', () => 1), { code: 'ERR_VALUE' })
  t.throws(() => a.map('m').set('x', 1, 60_000), { code: 'ERR_VALUE' })
  t.throws(() => a.map('m').watch(''), { code: 'ERR_KEY' })
  t.equal(a.map('m').size, 0)
})

t.test('an error in a change handler is emitted on the peer, and other handlers still run', async (t) => {
  const world = new World(8)
  const a = world.peer()
  const errors: Error[] = []
  a.on('error', (error) => errors.push(error))
  let calls = 0
  a.map('m').once('change', () => {
    throw new Error('mine')
  })
  a.map('m').on('change', () => calls++)
  a.map('m').set('x', 1)
  a.map('m').set('x', 2)
  await world.run(1)
  t.strictSame([errors.map(({ message }) => message), calls], [['mine'], 2])
})

t.test('the writer gets a change event with the written value for each of its own writes', async (t) => {
  const world = new World(1)
  const [peer] = (await world.cluster(1)) as [Telepathine]
  const roles = peer.map('roles')
  const changes: unknown[][] = []
  roles.on('change', (key, value) => changes.push([key, value]))
  const written: [string, unknown][] = [
    ['dora', 'guest'],
    ['emil', 'admin'],
    ['carl', { quota: 1 }],
    ['anna', 'a'.repeat(100)],
    ['bert', 'b'.repeat(100)],
  ]
  for (const [key, value] of written) roles.set(key, value)
  await world.run(50)
  t.strictSame(changes, written)
  await world.stop()
})

t.test('a map supports values(), forEach() and clear(), and emits one change event per deletion', async (t) => {
  const world = new World(1)
  const [first, second] = (await world.cluster(2)).map((peer) => peer.map<number>('m')) as [SharedMap, SharedMap]
  first.set('a', 1)
  first.set('b', 2)
  await world.run(50)
  const calls: unknown[] = []
  second.forEach(function (this: unknown, ...given) {
    calls.push([this, ...given])
  }, 'self')
  t.strictSame(calls, [
    ['self', 1, 'a', second],
    ['self', 2, 'b', second],
  ])
  t.strictSame([...second.values()], [1, 2])
  const changes: unknown[] = []
  first.on('change', (key, value) => changes.push([key, value]))
  for (const map of [first, second, first]) map.clear()
  second.delete('never set')
  await world.run(5_000)
  t.strictSame(
    [first.size, second.size, changes],
    [
      0,
      0,
      [
        ['a', undefined],
        ['b', undefined],
      ],
    ],
  )
  await world.stop()
})

t.test('a deletion wins over an earlier write that had not arrived yet', async (t) => {
  const sim = new Simulation({ peers: 2 })
  await sim.run(1_000)
  sim.partition([0], [1])
  sim.peers[0]?.map('m').set('key', 'early')
  await sim.run(100)
  t.equal(sim.peers[1]?.map('m').delete('key'), false)
  sim.heal()
  await sim.run(3_000)
  t.strictSame(
    sim.peers.map((peer) => peer.map('m').get('key')),
    [undefined, undefined],
  )
})

t.test('an old value does not reappear after a TTL expires, even if the TTL was renewed', async (t) => {
  const sim = new Simulation({ peers: 2 })
  const [a, b] = sim.peers.map((peer) => peer.map('m')) as [SharedMap, SharedMap]
  a.set('key', 'old')
  await sim.run(1_000)
  sim.partition([0], [1])
  for (const ms of [1_000, 2_000]) a.set('key', 'new', sim.now() + ms)
  await sim.run(120_000)
  sim.heal()
  await sim.run(3_000)
  t.strictSame([a.get('key'), b.get('key')], [undefined, undefined])
})

t.test('a value that expires in transit still replaces the previous value', async (t) => {
  const sim = new Simulation({ peers: 5 })
  await sim.run(1_000)
  sim.peers[0]?.map('m').set('key', 'old')
  await sim.run(500)
  sim.peers[0]?.map('m').set('key', 'closing', sim.now() + 20)
  sim.pause(0, 50)
  await sim.run(100)
  t.strictSame(
    sim.peers.map((peer) => peer.map('m').get('key')),
    Array(5).fill(undefined),
  )
})

t.test('a map keeps its contents after stop(), and emits the changes it missed after the next start()', async (t) => {
  const world = new World(1)
  const [a, b] = (await world.cluster(2)) as [Telepathine, Telepathine]
  for (const key of ['stays', 'goes']) a.map('m').set(key, 1)
  await world.run(50)
  await world.settle(b.stop())
  a.map('m').delete('goes')
  await world.run(10_000)
  t.strictSame([...b.map('m').keys()], ['stays', 'goes'])
  const changes: unknown[] = []
  b.map('m').on('change', (key, value) => changes.push([key, value]))
  await world.settle(b.start().joined())
  t.strictSame(changes, [['goes', undefined]])
  await world.stop()
})

const survivors: Readonly<Record<string, (n: number) => boolean>> = {
  first: (n) => n < 5,
  last: (n) => n >= 4_995,
  scattered: (n) => n % 1_000 === 500,
}

for (const [which, survives] of Object.entries(survivors)) {
  t.test(`listing and clearing a map skip its deleted and expired keys, if the ${which} keys remain`, async (t) => {
    const world = new World(1)
    const [peer] = (await world.cluster(1)) as [Telepathine]
    const map = peer.map<number>('orders')
    const shared = getPeerPort(peer).getInstance(SharedRegistry) as SharedRegistry
    const all = Array.from({ length: 5_000 }, (_, n) => n)
    const expiresAt = shared.tables.toUnixTime(shared.tables.peer.clock.now() + 100)
    for (const n of all) map.set(`${n}`, n, survives(n) || n % 2 === 0 ? undefined : expiresAt)
    for (const n of all.toReversed()) if (!survives(n) && n % 2 === 0) map.delete(`${n}`)
    await world.run(1_000)

    const values = all.filter(survives)
    const keys = values.map(String)
    const cellReads = t.capture(Column.prototype, 'at', Reflect.get(Column.prototype, 'at'))
    for (const [list, expected] of [
      [() => [...map.keys()], keys],
      [() => [...map.values()], values],
      [() => [...map], values.map((n) => [`${n}`, n])],
      [() => [...shared.mapKeys('orders')], keys],
      [() => map.clear(), undefined],
      [() => [map.size, ...map], [0]],
    ] as const) {
      t.strictSame(list(), expected)
      const reads = cellReads().length
      t.ok(reads < 1_000, `${String(list)} reads ${reads} cells`)
    }
  })
}
