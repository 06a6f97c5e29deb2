import t from 'tap'
import { captureWarnings } from '../fixtures/warnings.js'
import { VirtualCluster } from '../socketio/recovery/fixtures/virtual.js'

/**
 * Has a worker run a job for 6 s and then emit `done`. Meanwhile, a server is added and the client moves to it. If
 * `isReplaced` is set, the old server then stops, and so does the worker after its job.
 */
async function emitAfterJob({ isBlocking, isReplaced }: { isBlocking: boolean; isReplaced: boolean }) {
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
    worker.peer.after(isBlocking ? 1 : 6_000, () => {
      worker.io.emit('job', 'done')
      if (isReplaced) void worker.peer.stop()
    })
    if (isBlocking) sim.pause(1, 6_000)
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

t.test('known issue: Lost Socket.IO packets', async (t) => {
  t.strictSame(
    await emitAfterJob({ isBlocking: true, isReplaced: false }),
    { got: ['started'], recovered: true, isOpen: false, hasWarned: true },
    'a server that was added during the stall misses the packet, and disconnects its client',
  )
  t.strictSame(
    await emitAfterJob({ isBlocking: true, isReplaced: true }),
    { got: ['started'], recovered: true, isOpen: true, hasWarned: false },
    'if the old server and the worker stop, nothing reports the loss',
  )

  for (const isReplaced of [false, true]) {
    t.strictSame(
      await emitAfterJob({ isBlocking: false, isReplaced }),
      { got: ['started', 'done'], recovered: true, isOpen: true, hasWarned: false },
      "the packet arrives if the job doesn't block the event loop",
    )
  }
})
