import t from 'tap'
import { type Peer, Servent, type UndeliveredError, type WorkerCallback } from '../../lib/servent/index.js'
import { Nodes } from './fixtures/nodes.js'

/** Records the first argument of each `n` event. */
function heardBy(servent: Servent): unknown[] {
  const heard: unknown[] = []
  servent.on('n', (_, n) => heard.push(n))
  return heard
}

/** Records the first argument of each event that a servent reports as undelivered. */
function reportedBy(servent: Servent): unknown[] {
  const reported: unknown[] = []
  servent.on('error', (error) => reported.push(...(error as UndeliveredError).undelivered.map(({ args }) => args[0])))
  return reported
}

/** A payload that is large enough to force each event into its own batch. */
const large = Buffer.alloc(600_000)

t.test('close() delivers earlier events, even if listen() is called immediately afterwards', async (t) => {
  const nodes = await Nodes.of(2)
  const sender = nodes.servent(0)
  const [heard, reported] = [heardBy(nodes.servent(1)), reportedBy(sender)]
  for (const n of [1, 2, 3]) sender.broadcast('n', n, large)
  const atClose = sender.close().then(() => [...heard])
  sender.listen()
  await nodes.sim.run(1_000)
  t.strictSame(await atClose, [1, 2, 3])
  t.strictSame(reported, [])
  t.strictSame(nodes.counts(), [1, 1])
})

t.test("a servent's events are delivered even if its peer stops right after a burst", async (t) => {
  const nodes = await Nodes.of(2)
  const [heard, reported] = [heardBy(nodes.servent(1)), reportedBy(nodes.servent(0))]
  for (const n of [1, 2, 3]) nodes.servent(0).broadcast('n', n, large)
  await nodes.telepathine(0).stop()
  t.strictSame([heard, reported], [[1, 2, 3], []])
})

t.test("an event isn't reported as lost if its listener closes the receiving servent", async (t) => {
  const nodes = await Nodes.of(2)
  const reported = reportedBy(nodes.servent(0))
  nodes.servent(1).on('n', () => nodes.servent(1).close())
  nodes.servent(0).broadcast('n', 1)
  await nodes.sim.run(1_000)
  t.strictSame(nodes.counts(), [0, 0])
  t.strictSame(reported, [])
})

for (const [when, end] of Object.entries<(nodes: Nodes) => unknown>({
  'the receiver dies': (nodes) => nodes.sim.crash(1),
  'the receiver stalls during close()': (nodes) => [nodes.sim.pause(1, 60_000), nodes.servent(0).close()],
  "the local peer's shutdown times out": (nodes) => {
    nodes.sim.pause(1, 60_000)
    return nodes
      .telepathine(0)
      .stop({ timeoutMS: 200 })
      .catch(() => undefined)
  },
})) {
  t.test(`reports unacknowledged events with their arguments when ${when}`, async (t) => {
    const nodes = await Nodes.of(2)
    const reported = reportedBy(nodes.servent(0))
    for (const n of [1, 2, 3]) nodes.servent(0).broadcast('n', n, large)
    end(nodes)
    await nodes.sim.run(11_000)
    t.strictSame(reported, [1, 2, 3])
  })
}

t.test("peer.destroy() delivers earlier events, and doesn't block a new servent at the same address", async (t) => {
  const nodes = await Nodes.of(2)
  const [first, second] = nodes.servents as [Servent, Servent]
  const [heardByFirst, heardBySecond] = [heardBy(first), heardBy(second)]
  const peer = first.peers[second.id] as Peer
  peer.emit('n', 1)
  peer.destroy()
  await nodes.sim.run(100)
  t.strictSame(heardBySecond, [1])
  void second.close()
  await nodes.sim.run(500)
  const successor = new Servent({ peer: nodes.telepathine(1) }).listen()
  await nodes.sim.run(500)
  successor.broadcast('n', 2)
  await nodes.sim.run(100)
  t.strictSame(heardByFirst, [2])
})

t.test("a servent that connects to its own address doesn't become its own peer", async (t) => {
  const nodes = await Nodes.of(2)
  t.equal(nodes.servent(0).addPeer(nodes.name(0)), false)
  t.strictSame(nodes.counts(), [1, 1])
})

t.test('mutating a response after sending it has no effect', async (t) => {
  const nodes = await Nodes.of(2)
  const reused = { n: 0 }
  const worker = nodes.workers<[number]>('echo', () => (n: number, callback: WorkerCallback) => {
    callback(null, Object.assign(reused, { n }))
    reused.n = 0
  })
  t.strictSame((await nodes.run(worker, 2_000, 1)).data, [{ n: 1 }, { n: 1 }])
  nodes.servent(1).expose('echo', function (n: number) {
    this.send('value', Object.assign(reused, { n }))
    reused.n = 0
  })
  const results: unknown[] = []
  nodes.servent(0).broadcastInvoke('echo', [2], (_, result) => results.push(result))
  await nodes.sim.run(100)
  t.strictSame(results, [{ value: { n: 2 } }])
})

t.test('after a stall, a servent buffers its events, jobs and method calls until it has reconnected', async (t) => {
  const nodes = await Nodes.of(2)
  const [sender, receiver] = [nodes.servent(0), nodes.servent(1)]
  const seen: [what: string, value: unknown][] = []
  receiver.on('n', (_, value) => seen.push(['event', value]))
  receiver.expose('method', function (value: unknown) {
    seen.push(['method', value])
    this.send()
  })
  const worker = nodes.workers('job', (index) => (value: unknown) => index === 1 && seen.push(['job', value]))
  nodes.telepathine(0).after(1, () => {
    const value = { n: 1 }
    sender.broadcast('n', value)
    worker.distribute().run(value)
    sender.broadcastInvoke('method', [value])
    value.n = 2
  })
  nodes.sim.pause(0, 4_000)
  await nodes.sim.run(4_050)
  t.strictSame(seen, [], 'while it reconnects')
  await nodes.sim.run(1_000)
  t.strictSame(
    seen.sort(([a], [b]) => a.localeCompare(b)),
    ['event', 'job', 'method'].map((what) => [what, { n: 1 }]),
  )
})

t.test('a job reaches the other nodes even if its servent closes right after a stall', async (t) => {
  const nodes = await Nodes.of(2)
  const ran = new Set<number>()
  const worker = nodes.workers('job', (index) => () => void ran.add(index))
  nodes.telepathine(0).after(1, () => void worker.distribute().run())
  nodes.sim.pause(0, 4_000)
  await nodes.sim.run(4_020)
  await Promise.all([nodes.servent(0).close(), nodes.sim.run(2_000)])
  t.strictSame(ran, new Set([0, 1]))
})
