import t from 'tap'
import { bytes, hosts, type TestHost } from '../fixtures/wire.js'

t.test('dialling a hostname connects to one of its reachable machines, and reuses that connection', async (t) => {
  const reached = new Set<number>()
  for (let seed = 1; seed <= 10; seed++) {
    const { world, hosts: all } = hosts(4, {}, seed)
    const [a, b] = all as [TestHost, TestHost]
    world.network.setName('peers', [1, 2, 3])
    b.machine.crash(false)
    for (let i = 0; i < 3; i++) {
      a.transport.sendFrame('peers:9000', [bytes('x')])
      world.run(100)
    }
    const frames = all.map(({ events }) => events.filter((event) => event.startsWith('frame')).length)
    t.strictSame(
      frames.toSorted((x, y) => x - y),
      [0, 0, 0, 3],
    )
    t.strictSame(a.events, [`up ${all[frames.indexOf(3)]?.machine.name}`])
    reached.add(frames.indexOf(3))
  }
  t.strictSame(reached, new Set([2, 3]))
})

t.test('dialling a hostname fails if it resolves only to the local machine or to crashed machines', async (t) => {
  const { world, hosts: all } = hosts(3)
  const [a, b, c] = all as [TestHost, TestHost, TestHost]
  b.machine.crash(false)
  c.machine.crash(true)
  for (const [index, name] of ['own', 'dead', 'silent'].entries()) {
    world.network.setName(name, [index])
    a.transport.sendFrame(`${name}:9000`, [bytes('x')])
  }
  world.run(5_000)
  t.strictSame(a.events, ['down own:9000 unreachable', 'down dead:9000 refused', 'down silent:9000 unreachable'])
})

t.test("a DNS lookup returns a name's addresses, and fails for an unknown name", async (t) => {
  const { world, hosts: all } = hosts(3)
  const [a] = all as [TestHost]
  world.network.setName('peers', [0, 2])
  const [found, missing] = [a.transport.addressesOf('peers'), a.transport.addressesOf('other')]
  world.run(10)
  await t.rejects(missing, { code: 'ENOTFOUND' })
  t.strictSame(await found, ['10.0.0.0', '10.0.0.2'])
})
