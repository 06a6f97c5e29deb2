import { once } from 'node:events'
import { rename } from 'node:fs/promises'
import { createServer } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import type { TransactionGate } from '../../../lib/queue/lmdb/open-coordinator.js'
import { until } from '../../fixtures/until.js'
import { connectTo, folder, neighbourIn, type TestNeighbour } from '../fixtures/neighbour.js'
import { isWindows } from '../../fixtures/platform.js'

t.test('no process commits while another one is opening the directory', async (t) => {
  const path = await folder(t)
  const [writes, opens] = [await neighbourIn(t, path), await neighbourIn(t, path)]
  const order: string[] = []
  let end = (): void => undefined
  const current = writes.gate.run(() => new Promise<void>((resolve) => (end = resolve))).then(() => order.push('old'))
  await new Promise((resolve) => setImmediate(resolve))
  const opened = opens.neighbours.openCoordinator.runExclusive(() => {
    // This transaction is requested while the other process is opening the directory, so it has to wait.
    void writes.gate.run(async () => order.push('new'))
    order.push('opened')
  })
  await until(() => writes.gate.isHeld)
  end()
  await Promise.all([current, opened])
  await until(() => order.length === 3)
  t.strictSame(order, ['old', 'opened', 'new'])
})

t.test('eight processes that open the directory concurrently take turns', async (t) => {
  const path = await folder(t)
  const all = await Promise.all(Array.from({ length: 8 }, () => neighbourIn(t, path)))
  let committing = 0
  const commit = async (gate: TransactionGate): Promise<void> => {
    await gate.run(async () => {
      committing++
      for (let turn = 0; turn < 5; turn++) await new Promise((resolve) => setImmediate(resolve))
      committing--
    })
  }
  const seen: number[] = []
  await Promise.all(
    all.map(async ({ neighbours, gate }) => {
      await neighbours.openCoordinator.runExclusive(() => seen.push(committing))
      for (let i = 0; i < 20; i++) await commit(gate)
    }),
  )
  t.strictSame(
    seen,
    all.map(() => 0),
  )
})

t.test('of two waiting processes, the one with the lower id opens the directory first', async (t) => {
  const path = await folder(t)
  const two = [await neighbourIn(t, path), await neighbourIn(t, path)]
  const [first, second] = two.toSorted((a, b) => (a.neighbours.id < b.neighbours.id ? -1 : 1)) as [
    TestNeighbour,
    TestNeighbour,
  ]
  // A third process is still committing, so both of the others have to wait before they open the directory.
  const slow = await neighbourIn(t, path)
  let end = (): void => undefined
  void slow.gate.run(() => new Promise<void>((resolve) => (end = resolve)))
  const order: string[] = []
  const late = second.neighbours.openCoordinator.runExclusive(() => order.push('second'))
  await until(() => slow.gate.isHeld && first.gate.isHeld)
  const early = first.neighbours.openCoordinator.runExclusive(() => order.push('first'))
  await until(() => second.gate.isHeld)
  end()
  await Promise.all([early, late])
  t.strictSame(order, ['first', 'second'])
})

t.test('dead or unresponsive processes do not prevent opening the queue directory', async (t) => {
  const path = await folder(t)
  const { neighbours } = await neighbourIn(t, path)
  if (!isWindows) {
    // A dead process leaves its socket file behind.
    const gone = createServer().listen(join(path, 'gone.sock'))
    await once(gone, 'listening')
    await rename(join(path, 'gone.sock'), join(path, 'left.sock'))
    gone.close()
  }
  const silent = createServer().listen(neighbours.sockets.addressOf('silent'))
  await once(silent, 'listening')
  t.teardown(() => silent.close())
  t.equal(await neighbours.openCoordinator.runExclusive(() => 'opened'), 'opened')
})

t.test('commits resume if a process disconnects while it is opening the directory', async (t) => {
  const neighbour = await neighbourIn(t, await folder(t))
  const { socket, lines } = await connectTo(t, neighbour)
  socket.write('open anybody_here\n')
  await until(() => lines().length > 1)
  t.strictSame(lines(), ['wait', 'go'])
  t.ok(neighbour.gate.isHeld)
  socket.destroy()
  t.equal(await neighbour.gate.run(async () => 'passed'), 'passed')
})

t.test(
  'rejects a process that has the same PID in another PID namespace',
  {
    skip: process.platform !== 'linux' && 'LEFT OUT: only Linux has namespaces',
  },
  async (t) => {
    const path = await folder(t)
    const neighbour = await neighbourIn(t, path)
    const { neighbours, gate } = neighbour
    const { socket, lines } = await connectTo(t, neighbour)
    socket.write(`open anybody_here ${process.pid} pid:[1]\n`)
    await once(socket, 'end')
    t.strictSame(lines(), ['twin'])
    t.notOk(gate.isHeld)
    const other = await neighbourIn(t, path)
    t.equal(
      await other.neighbours.openCoordinator.runExclusive(() => 'opened'),
      'opened',
      'the same process may open it twice',
    )
    const twin = createServer((asker) => asker.end('wait\ntwin\n')).listen(join(path, 'twin.sock'))
    await once(twin, 'listening')
    t.teardown(() => twin.close())
    const refused = { code: 'ERR_QUEUE', message: new RegExp(`also with id ${process.pid}.*--pid`) }
    await t.rejects(
      neighbours.openCoordinator.runExclusive(() => t.fail('opened')),
      refused,
    )
    await until(() => !other.gate.isHeld)
  },
)
