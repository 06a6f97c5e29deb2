import t from 'tap'
import { bytes, hosts, type TestHost } from '../fixtures/wire.js'

function pair(two: readonly TestHost[]): [TestHost, TestHost] {
  return [two[0] as TestHost, two[1] as TestHost]
}

t.test('a datagram arrives once and intact, within the configured latency', async (t) => {
  const { world, hosts: two } = hosts(2, { latencyMs: [2, 3] })
  const [a, b] = pair(two)
  a.transport.sendDatagram(b.machine.name, [bytes('hello '), bytes('there')])
  world.run(100)
  t.strictSame(b.events, [`datagram ${a.machine.name} hello there`])
  const [atMs = 0] = b.eventsAtMs
  t.ok(atMs >= 2 && atMs <= 3, `after ${atMs} ms`)
  t.strictSame(a.events, [])
})

t.test('loss, duplication and reordering occur with the configured probabilities', async (t) => {
  const { world, hosts: two } = hosts(2, { loss: 0.3, duplication: 0.1, reordering: 0.2, latencyMs: [1, 1] })
  const [a, b] = pair(two)
  for (let i = 0; i < 10_000; i++) a.transport.sendDatagram(b.machine.name, [bytes(String(i))])
  world.run(1_000)
  const distinct = new Set(b.events)
  t.ok(Math.abs(distinct.size / 10_000 - 0.7) < 0.02, `${distinct.size} of 10,000 arrived`)
  const twice = b.events.length - distinct.size
  t.ok(Math.abs(twice / 7_000 - 0.1) < 0.02, `${twice} of them twice`)
  const late = b.eventsAtMs.filter((atMs) => atMs > 1.001).length
  t.ok(Math.abs(late / b.events.length - 0.2) < 0.02, `${late} of them late`)
})

t.test("corruption changes the delivered datagram but not the sender's buffer", async (t) => {
  const { world, hosts: two } = hosts(2, { corruption: 1 })
  const [a, b] = pair(two)
  const sent = new Uint8Array(8)
  a.transport.sendDatagram(b.machine.name, [sent])
  world.run(10)
  t.strictSame([...sent], [0, 0, 0, 0, 0, 0, 0, 0], 'the original is unchanged')
  t.equal(b.events.length, 1)
  t.not(b.events[0], `datagram ${a.machine.name} ${'\0'.repeat(8)}`)
})

t.test('cut() blocks one direction until mend() is called', async (t) => {
  const { world, hosts: two } = hosts(2)
  const [a, b] = pair(two)
  world.network.cut(0, 1)
  a.transport.sendDatagram(b.machine.name, [bytes('1')])
  b.transport.sendDatagram(a.machine.name, [bytes('2')])
  world.run(10)
  t.strictSame(b.events, [])
  t.strictSame(a.events, [`datagram ${b.machine.name} 2`])
  world.network.mend(0, 1)
  a.transport.sendDatagram(b.machine.name, [bytes('3')])
  world.run(10)
  t.strictSame(b.events, [`datagram ${a.machine.name} 3`])
})

t.test('a link can block only datagrams or only streams', async (t) => {
  const { world, hosts: two } = hosts(2)
  const [a, b] = pair(two)
  world.network.link(0, 1, { datagrams: false })
  a.transport.sendDatagram(b.machine.name, [bytes('datagram')])
  a.transport.sendFrame(b.machine.name, [bytes('frame')])
  world.run(100)
  t.strictSame(b.events, [`up ${a.machine.name}`, `frame ${a.machine.name} frame`])
  world.network.link(0, 1, { datagrams: true, streams: false })
  a.transport.sendDatagram(b.machine.name, [bytes('datagram')])
  a.transport.sendFrame(b.machine.name, [bytes('frame')])
  world.run(100)
  t.strictSame(b.events.slice(2), [`datagram ${a.machine.name} datagram`])
})

t.test('partition() separates the given groups, and all remaining peers form one additional group', async (t) => {
  const { world, hosts: five } = hosts(5)
  world.network.partition([0, 1], [2])
  for (const from of five) {
    for (const to of five) if (from !== to) from.transport.sendDatagram(to.machine.name, [bytes('x')])
  }
  world.run(10)
  t.strictSame(
    five.map(({ events }) => events.length),
    [1, 1, 0, 1, 1],
  )
  world.network.heal()
  five[0]?.transport.sendDatagram(five[2]?.machine.name ?? '', [bytes('x')])
  world.run(10)
  t.equal(five[2]?.events.length, 1)
  t.throws(() => world.network.partition([7]), { message: 'index must be an integer from 0 to 4, got 7' })
})

t.test('clog() delays messages for the given duration', async (t) => {
  const { world, hosts: two } = hosts(2)
  const [a, b] = pair(two)
  world.network.clog(0, 1, 500)
  for (let i = 0; i < 3; i++) a.transport.sendDatagram(b.machine.name, [bytes('x')])
  world.run(499)
  t.equal(b.events.length, 0)
  world.run(2)
  t.equal(b.events.length, 3)
})

t.test('heal() and mend() remove the delay that clog() added to a link', async (t) => {
  const { world, hosts: two } = hosts(2)
  const [a, b] = pair(two)
  const releases = [() => world.network.heal(), () => world.network.mend(0, 1)]
  for (const [i, release] of releases.entries()) {
    world.network.clog(0, 1, 5_000)
    release()
    a.transport.sendDatagram(b.machine.name, [bytes('x')])
    world.run(10)
    t.equal(b.events.length, i + 1)
  }
})

t.test('per-link settings override later changes to the network defaults', async (t) => {
  const { world, hosts: two } = hosts(2)
  const [a, b] = pair(two)
  world.network.link(0, 1, { latencyMs: [5, 5] })
  world.network.set({ loss: 1 })
  a.transport.sendDatagram(b.machine.name, [bytes('lost')])
  world.run(10)
  t.strictSame(b.events, [], 'the new loss also applies to this link')
  world.network.set({ loss: 0, latencyMs: [1, 1] })
  a.transport.sendDatagram(b.machine.name, [bytes('late')])
  world.run(10)
  t.strictSame(b.eventsAtMs, [15], 'its own latency stays')
})

t.test('a datagram above the size limit is dropped', async (t) => {
  const { world, hosts: two } = hosts(2)
  const [a, b] = pair(two)
  a.transport.sendDatagram(b.machine.name, [new Uint8Array(1_401)])
  a.transport.sendDatagram(b.machine.name, [new Uint8Array(1_400)])
  world.run(10)
  t.strictSame(b.events, [`datagram ${a.machine.name} 1400 bytes`])
})

t.test('an MTU drops oversized datagrams (including headers) in one direction, but not TCP frames', async (t) => {
  const { world, hosts: two } = hosts(2, { latencyMs: [1, 1] })
  const [a, b] = pair(two)
  world.network.link(0, 1, { mtu: 1_280 })
  for (const size of [1_253, 1_252]) a.transport.sendDatagram(b.machine.name, [new Uint8Array(size)])
  b.transport.sendDatagram(a.machine.name, [new Uint8Array(1_400)])
  world.run(10)
  t.strictSame(b.events.splice(0), [`datagram ${a.machine.name} 1252 bytes`])
  t.strictSame(a.events, [`datagram ${b.machine.name} 1400 bytes`])
  a.transport.sendFrame(b.machine.name, [new Uint8Array(5_000)])
  world.run(10)
  t.strictSame(b.events.splice(0), [`up ${a.machine.name}`, `frame ${a.machine.name} 5000 bytes`])
  world.network.heal()
  a.transport.sendDatagram(b.machine.name, [new Uint8Array(1_400)])
  world.run(10)
  t.strictSame(b.events, [`datagram ${a.machine.name} 1400 bytes`])
})

t.test('rejects invalid conditions and peer indexes', async (t) => {
  const { world } = hosts(2)
  t.throws(() => world.network.set({ loss: 2 }), { message: 'option loss must be a number from 0 to 1, got 2' })
  t.throws(() => world.network.link(0, 1, { latencyMs: [3, 1] }), { message: /latencyMs\[1] must be .* at least 3/ })
  for (const mtu of [0, 1.28, NaN, '1280']) {
    t.throws(() => world.network.set({ mtu: mtu as number }), {
      message: /^option mtu must be an integer of at least 68, or Inf/,
    })
  }
  t.throws(() => world.network.cut(0, 2), { message: 'index must be an integer from 0 to 1, got 2' })
  t.throws(() => world.network.clog(-1, 0, 10), { message: 'index must be an integer from 0 to 1, got -1' })
})
