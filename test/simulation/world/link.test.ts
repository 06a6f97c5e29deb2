import t from 'tap'
import { bytes, hosts, reopen, type TestHost } from '../fixtures/wire.js'

function pair(two: readonly TestHost[]): [TestHost, TestHost] {
  return [two[0] as TestHost, two[1] as TestHost]
}

t.test('frames arrive in order, after the link is up on both sides', async (t) => {
  const { world, hosts: two } = hosts(2, { latencyMs: [1, 20], loss: 0.2 })
  const [a, b] = pair(two)
  for (let i = 0; i < 50; i++) {
    a.transport.sendFrame(b.machine.name, [bytes(String(i))])
    world.run(5)
  }
  world.run(20_000)
  t.strictSame(b.events, [
    `up ${a.machine.name}`,
    ...Array.from({ length: 50 }, (_, i) => `frame ${a.machine.name} ${i}`),
  ])
  t.strictSame(a.events, [`up ${b.machine.name}`])
})

t.test('two peers that dial each other at the same time share one link', async (t) => {
  const { world, hosts: two } = hosts(2)
  const [a, b] = pair(two)
  a.transport.sendFrame(b.machine.name, [bytes('from a')])
  b.transport.sendFrame(a.machine.name, [bytes('from b')])
  world.run(100)
  t.strictSame(a.events, [`up ${b.machine.name}`, `frame ${b.machine.name} from b`])
  t.strictSame(b.events, [`up ${a.machine.name}`, `frame ${a.machine.name} from a`])
  t.equal(a.transport.links, 1)
})

t.test('a dead process refuses connections, and a silent host never responds', async (t) => {
  const { world, hosts: three } = hosts(3)
  const [a, b, c] = three as [TestHost, TestHost, TestHost]
  b.machine.crash(false)
  c.machine.crash(true)
  a.transport.sendFrame(b.machine.name, [bytes('x')])
  a.transport.sendFrame(c.machine.name, [bytes('x')])
  a.transport.sendFrame('10.9.9.9:9000', [bytes('x')])
  world.run(100)
  t.strictSame(a.events, [`down ${b.machine.name} refused`])
  world.run(5_000)
  t.strictSame(a.events.slice(1), [`down ${c.machine.name} unreachable`, 'down 10.9.9.9:9000 unreachable'])
  t.equal(a.transport.traffic.dropped, 3)
})

t.test('a firewall resets and refuses connections in one direction, until the network heals', async (t) => {
  const { world, hosts: two } = hosts(2)
  const [a, b] = pair(two)
  const send = (from: TestHost, to: TestHost, text: string): void => {
    from.transport.sendFrame(to.machine.name, [bytes(text)])
    world.run(100)
  }
  send(a, b, 'before')
  world.network.refuse(0, 1)
  world.run(100)
  send(a, b, 'refused')
  send(b, a, 'back')
  const name = b.machine.name
  t.strictSame(a.events.slice(1), [`down ${name} closed`, `down ${name} refused`, `up ${name}`, `frame ${name} back`])
  world.network.heal()
  a.transport.drop(name)
  world.run(100)
  send(a, b, 'after')
  const frames = b.events.filter((event) => event.startsWith('frame'))
  t.strictSame(frames, [`frame ${a.machine.name} before`, `frame ${a.machine.name} after`])
})

t.test('a crash breaks links immediately, and links requested with keep() are redialled', async (t) => {
  const { world, hosts: three } = hosts(3)
  const [a, b, c] = three as [TestHost, TestHost, TestHost]
  a.transport.keep([b.machine.name])
  c.transport.sendFrame(b.machine.name, [bytes('x')])
  world.run(100)
  b.machine.crash(false)
  world.run(50)
  t.strictSame(a.events, [`up ${b.machine.name}`, `down ${b.machine.name} refused`])
  t.strictSame(c.events, [`up ${b.machine.name}`, `down ${b.machine.name} closed`])
  reopen(world, b.machine)
  world.run(6_000)
  t.equal(a.events.at(-1), `up ${b.machine.name}`)
  t.equal(c.events.length, 2, 'other links are not dialled again')
})

t.test('sending on a stale link reveals that the peer has restarted', async (t) => {
  const { world, hosts: two } = hosts(2)
  const [a, b] = pair(two)
  a.transport.sendFrame(b.machine.name, [bytes('x')])
  world.run(100)
  b.machine.crash(true)
  const again = reopen(world, b.machine)
  world.run(100)
  a.transport.sendFrame(b.machine.name, [bytes('lost')])
  world.run(100)
  t.strictSame(a.events, [`up ${b.machine.name}`, `down ${b.machine.name} closed`])
  a.transport.sendFrame(b.machine.name, [bytes('new')])
  world.run(100)
  t.strictSame(again.events, [`up ${a.machine.name}`, `frame ${a.machine.name} new`])
})

t.test('a short partition delays frames, and a long one breaks the link', async (t) => {
  const { world, hosts: two } = hosts(2)
  const [a, b] = pair(two)
  a.transport.sendFrame(b.machine.name, [bytes('0')])
  world.run(100)
  world.network.partition([0], [1])
  a.transport.sendFrame(b.machine.name, [bytes('1')])
  a.transport.sendFrame(b.machine.name, [bytes('2')])
  world.run(5_000)
  t.equal(b.events.length, 2)
  world.network.heal()
  world.run(5_000)
  t.strictSame(b.events.slice(2), [`frame ${a.machine.name} 1`, `frame ${a.machine.name} 2`])
  world.network.partition([0], [1])
  a.transport.sendFrame(b.machine.name, [bytes('3')])
  world.run(11_000)
  t.equal(a.events.at(-1), `down ${b.machine.name} closed`)
  t.equal(b.events.at(-1), `down ${a.machine.name} closed`)
})

t.test('a stalled receiver causes a backlog, and the sender is notified when it drains', async (t) => {
  const { world, hosts: two } = hosts(2)
  const [a, b] = pair(two)
  a.transport.sendFrame(b.machine.name, [bytes('x')])
  world.run(100)
  b.machine.pause(1_000)
  let backlog = 0
  for (let i = 0; i < 10; i++) backlog = a.transport.sendFrame(b.machine.name, [new Uint8Array(1 << 20)])
  t.equal(backlog, 9 << 20, 'all bytes beyond the kernel buffers')
  t.equal(a.transport.backlog(b.machine.name), backlog)
  world.run(2_000)
  t.equal(a.transport.backlog(b.machine.name), 0)
  t.strictSame(a.events, [`up ${b.machine.name}`, `drained ${b.machine.name}`])
  b.machine.pause(1_000)
  for (let i = 0; i < 40; i++) a.transport.sendFrame(b.machine.name, [new Uint8Array(1 << 20)])
  t.equal(a.transport.traffic.dropped, 8, 'frames beyond the limit are dropped')
})

t.test('frames that were sent before close() still arrive, but later ones do not', async (t) => {
  const { world, hosts: two } = hosts(2)
  const [a, b] = pair(two)
  a.transport.sendFrame(b.machine.name, [bytes('x')])
  world.run(100)
  a.transport.sendFrame(b.machine.name, [bytes('bye')])
  await a.transport.close()
  b.transport.sendFrame(a.machine.name, [bytes('too late')])
  b.transport.sendDatagram(a.machine.name, [bytes('too late')])
  a.transport.sendFrame(b.machine.name, [bytes('from the grave')])
  world.run(100)
  const { name } = a.machine
  t.strictSame(b.events.slice(1), [`frame ${name} x`, `frame ${name} bye`, `down ${name} closed`])
  t.strictSame(a.events, [`up ${b.machine.name}`])
  t.equal(a.transport.links, 0)
})

t.test('drop() reports the closed link only to the remote side', async (t) => {
  const { world, hosts: two } = hosts(2)
  const [a, b] = pair(two)
  a.transport.keep([b.machine.name])
  world.run(100)
  a.transport.drop(b.machine.name)
  world.run(1_000)
  t.strictSame(a.events, [`up ${b.machine.name}`])
  t.strictSame(b.events, [`up ${a.machine.name}`, `down ${a.machine.name} closed`])
})
