import t from 'tap'
import { hosts, type TestHost } from '../fixtures/wire.js'

/** Creates three connected hosts with no latency between them. A segment of 1,400 bytes takes 10 ms at {@link rate}. */
function connected() {
  const { world, hosts: three } = hosts(3, { latencyMs: [0, 0] })
  const [a, b, c] = three as [TestHost, TestHost, TestHost]
  a.transport.keep([b.machine.name, c.machine.name])
  b.transport.keep([c.machine.name])
  world.run(0)
  for (const { events, eventsAtMs } of three) events.length = eventsAtMs.length = 0
  return { world, network: world.network, a, b, c }
}

const rate = 144_000

function sendSegments(from: TestHost, to: TestHost, segments: number): void {
  from.transport.sendFrame(to.machine.name, [new Uint8Array(segments * 1_400)])
}

/** Sends a datagram that takes 5 ms at {@link rate}, including its headers. */
function sendDatagram(from: TestHost, to: TestHost): void {
  from.transport.sendDatagram(to.machine.name, [new Uint8Array(692)])
}

const times = ({ eventsAtMs }: TestHost): number[] => eventsAtMs.map(Math.round)
const sizes = ({ events }: TestHost): string[] => events.map((event) => event.replace(/ \S+/, ''))

t.test('a send limit is shared equally by all connections, and does not affect receiving', async (t) => {
  const { world, network, a, b, c } = connected()
  network.throttle(0, { sendBytesPerSecond: rate })
  sendSegments(a, b, 100)
  sendSegments(a, c, 10)
  sendSegments(b, a, 100)
  world.run(2_000)
  t.strictSame([a, b, c].map(times), [[0], [1_100], [200]])
})

t.test('a receive limit is shared by all senders, and does not affect sending', async (t) => {
  const { world, network, a, b, c } = connected()
  network.throttle(2, { receiveBytesPerSecond: rate })
  sendSegments(a, c, 100)
  sendSegments(b, c, 10)
  sendSegments(c, a, 100)
  world.run(2_000)
  t.strictSame([a, c].map(times), [[0], [200, 1_100]])
})

t.test("the lower of the two machines' limits determines the throughput", async (t) => {
  const { world, network, a, b } = connected()
  network.throttle(0, { sendBytesPerSecond: rate })
  network.throttle(1, { receiveBytesPerSecond: rate / 2 })
  sendSegments(a, b, 10)
  world.run(1_000)
  t.strictSame(times(b), [200])
})

for (const [index, name] of (['sendBytesPerSecond', 'receiveBytesPerSecond'] as const).entries()) {
  t.test(`with ${name}, datagrams overtake TCP data, and are dropped beyond a 50 ms backlog`, async (t) => {
    const { world, network, a, b } = connected()
    network.throttle(index, { [name]: rate })
    sendSegments(a, b, 100)
    world.run(500)
    sendDatagram(a, b)
    world.run(1)
    for (let i = 0; i < 20; i++) sendDatagram(a, b)
    world.run(2_000)
    t.strictSame(times(b), [505, 510, 515, 520, 525, 530, 535, 540, 545, 550, 555, 1_055])
  })
}

t.test('a small frame overtakes a large one, after waiting for the two chunks that are already written', async (t) => {
  const { world, network, a, b } = connected()
  network.throttle(0, { sendBytesPerSecond: rate })
  sendSegments(a, b, 1_000)
  world.run(5)
  sendSegments(a, b, 1)
  world.run(20_000)
  t.strictSame(sizes(b), ['frame 1400 bytes', 'frame 1400000 bytes'])
  t.strictSame(times(b), [950, 10_010])
})

t.test('a throttled link buffers one chunk in the kernel, and emits a drained event later', async (t) => {
  const { world, network, a, b } = connected()
  network.throttle(0, { sendBytesPerSecond: rate })
  sendSegments(a, b, 200)
  t.equal(a.transport.backlog(b.machine.name), (200 - 47) * 1_400)
  world.run(5_000)
  t.strictSame([sizes(a), times(a), times(b)], [['drained'], [1_410], [2_000]])
})

t.test('heal() removes the bandwidth limits, and the queued frames arrive in order', async (t) => {
  const { world, network, a, b } = connected()
  network.throttle(0, { sendBytesPerSecond: rate })
  network.throttle(1, { receiveBytesPerSecond: rate })
  sendSegments(a, b, 40)
  world.run(95)
  network.heal()
  sendSegments(a, b, 1)
  world.run(100)
  t.strictSame(sizes(b), ['frame 56000 bytes', 'frame 1400 bytes'])
  t.strictSame(times(b), [95, 95], 'also the segment that was queued')
})

t.test('throttle() keeps a limit that is not specified, and removes a limit that is set to Infinity', async (t) => {
  const { world, network, a, b } = connected()
  network.throttle(0, { sendBytesPerSecond: rate, receiveBytesPerSecond: rate })
  network.throttle(0, { receiveBytesPerSecond: Infinity })
  sendSegments(a, b, 10)
  sendSegments(b, a, 10)
  world.run(1_000)
  t.strictSame([a, b].map(times), [[0], [100]])
})

t.test('frames keep their order and their rate limit after a cut link is restored', async (t) => {
  const { world, network, a, b } = connected()
  network.throttle(0, { sendBytesPerSecond: rate })
  for (const segments of [10, 20]) sendSegments(a, b, segments)
  network.cut(0, 1)
  world.run(1_000)
  sendSegments(a, b, 30)
  network.mend(0, 1)
  world.run(5_000)
  t.strictSame(sizes(b), ['frame 14000 bytes', 'frame 28000 bytes', 'frame 42000 bytes'])
  t.equal((times(b)[2] ?? 0) - (times(b)[0] ?? 0), 500)
})

t.test('queued frames are delivered when a connection closes, but lost when the host crashes silently', async (t) => {
  const { world, network, a, b, c } = connected()
  network.throttle(0, { sendBytesPerSecond: rate })
  sendSegments(a, b, 10)
  a.transport.drop(b.machine.name)
  world.run(1_000)
  t.strictSame(sizes(b), ['frame 14000 bytes', 'down closed'])
  sendSegments(a, c, 10)
  a.machine.crash(true)
  world.run(1_000)
  t.strictSame(c.events, [])
})

t.test('a broken connection frees its bandwidth, and its frames are counted as dropped', async (t) => {
  const { world, network, a, b, c } = connected()
  network.throttle(0, { sendBytesPerSecond: rate })
  sendSegments(a, b, 100)
  b.machine.crash(false)
  world.run(100)
  sendSegments(a, c, 10)
  world.run(2_000)
  t.equal(times(c).at(-1), 200)
  t.equal(a.transport.traffic.dropped, 1)
})

t.test('the receiver reports progress while a slow frame is arriving', async (t) => {
  const { world, network, a, b } = connected()
  const progress = () => [a.transport.progressOf(b.machine.name), b.transport.progressOf(a.machine.name)]
  network.throttle(0, { sendBytesPerSecond: rate })
  sendSegments(a, b, 100)
  world.run(500)
  t.strictSame(progress(), ['none', 'receiving'])
  world.run(1_000)
  t.strictSame(progress(), ['none', 'none'])
})

t.test('rejects invalid limits and peer indexes without changing anything', async (t) => {
  const { world, network, a, b } = connected()
  for (const [value, shown] of [
    [0, '0'],
    [NaN, 'NaN'],
    ['1000', '"1000"'],
  ] as const) {
    t.throws(() => network.throttle(0, { sendBytesPerSecond: rate, receiveBytesPerSecond: value as number }), {
      code: 'ERR_OPTION',
      message: `option receiveBytesPerSecond must be a number from 1 to Infinity, got ${shown}`,
    })
  }
  t.throws(() => network.throttle(0, { sendBytesPerSecond: -1 }), { message: /^option sendBytesPerSecond must be/ })
  t.throws(() => network.throttle(0, { send: 1 } as object), { message: /^unknown option send: / })
  t.throws(() => network.throttle(3, {}), { message: 'index must be an integer from 0 to 2, got 3' })
  sendSegments(a, b, 10)
  world.run(1_000)
  t.strictSame(times(b), [0])
})
