import t from 'tap'
import { captureWarnings } from '../fixtures/warnings.js'
import { VirtualCluster, VirtualServer } from './recovery/fixtures/virtual.js'

/**
 * Has a worker block its event loop for 6 s and then emit `done`. Meanwhile, a server is added and the client
 * moves to it. If `isReplaced` is set, the old server then stops, and so does the worker after its job.
 */
async function emitAfterJob(isReplaced: boolean) {
  const cluster = new VirtualCluster(2)
  const { sim } = cluster
  const [old, worker] = [cluster.servers[0]!, cluster.servers[1]!]
  await sim.run(2_000)
  const client = await cluster.connect(old)
  const warnings = await captureWarnings(async () => {
    worker.io.emit('job', 'started')
    await sim.run(200)
    client.read()
    // A blocking job emits before its process reads any of the messages that arrived in the meantime.
    worker.peer.after(1, () => {
      worker.io.emit('job', 'done')
      if (isReplaced) void worker.peer.stop()
    })
    sim.pause(1, 6_000)
    await sim.run(4_500)
    const added = cluster.add()
    await sim.run(100)
    await cluster.drop(client)
    await cluster.connect(added, client)
    if (isReplaced) old.peer.stop({ timeoutMS: 1_000 }).catch(() => undefined)
    await sim.run(30_000)
  })
  const { got, recovered, isOpen } = client.read()
  return { got: got.slice(1), recovered, isOpen, hasWarned: warnings.some((warning) => warning.includes('Socket.IO')) }
}

for (const isReplaced of [false, true]) {
  t.test(`a server that started during a worker's stall gets its packets (replaced: ${isReplaced})`, async (t) => {
    t.strictSame(await emitAfterJob(isReplaced), {
      got: ['started', 'done'],
      recovered: true,
      isOpen: true,
      hasWarned: false,
    })
  })
}

async function setUp(seed = 1) {
  const cluster = new VirtualCluster(3, {}, seed)
  await cluster.sim.run(2_000)
  const received: unknown[] = []
  const listen = ({ io }: VirtualServer): unknown => io.on('job', (step) => received.push(step))
  return { cluster, sim: cluster.sim, worker: cluster.servers[1]!, received, listen }
}

t.test("a server that restarted during a worker's stall gets its packets once and in order", async (t) => {
  const { sim, worker, received, listen } = await setUp()
  worker.peer.after(1, () => worker.io.serverSideEmit('job', 1))
  sim.pause(1, 6_000)
  await sim.run(3_000)
  listen(new VirtualServer(sim.restart(0)))
  await sim.run(3_500)
  worker.io.serverSideEmit('job', 2)
  await sim.run(5_000)
  t.strictSame(received, [1, 2])
})

t.test("a server that starts just after a stall doesn't get earlier packets, even if the clocks differ", async (t) => {
  // Depending on the seed, either a frame or gossip reveals the new server first.
  for (const seed of [1, 2, 3, 4]) {
    const { cluster, sim, worker, received, listen } = await setUp(seed)
    sim.skewClock(1, 300)
    sim.pause(1, 3_000)
    await sim.run(3_500)
    worker.io.serverSideEmit('job', 1)
    await sim.run(100)
    listen(cluster.add())
    await sim.run(3_000)
    worker.io.serverSideEmit('job', 2)
    await sim.run(100)
    t.strictSame(received, [2])
  }
})
