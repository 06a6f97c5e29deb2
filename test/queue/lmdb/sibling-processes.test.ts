import t from 'tap'
import { recheckNotification } from '../../../lib/queue/embedded/notices.js'
import { until } from '../../fixtures/until.js'
import { connectTo, folder, neighbourIn } from '../fixtures/neighbour.js'

t.test('when two processes connect, both recheck the queue in case they missed notifications', async (t) => {
  const neighbour = await neighbourIn(t, await folder(t))
  const { neighbours, heard } = neighbour
  const { lines, greet } = await connectTo(t, neighbour)
  neighbours.notify('job s\n')
  greet()
  await until(() => lines().length > 0 && heard.length > 0)
  t.strictSame(lines(), [recheckNotification], 'the new process')
  t.strictSame(heard, [recheckNotification], 'the other one')
  neighbours.notify('job s\n')
  await until(() => lines().length > 1)
  t.strictSame(lines(), [recheckNotification, 'job s'])
})

t.test('processes exchange notifications, and detect when the other one dies', async (t) => {
  const path = await folder(t)
  const [one, other] = [await neighbourIn(t, path), await neighbourIn(t, path)]
  other.meet(one.neighbours.id, other.neighbours.id)
  await until(() => one.heard.length > 0 && other.heard.length > 0)
  one.neighbours.notify('job a\n')
  other.neighbours.notify('job b\n')
  await until(() => one.heard.length > 1 && other.heard.length > 1)
  t.strictSame(
    [one.heard, other.heard],
    [
      [recheckNotification, 'job b'],
      [recheckNotification, 'job a'],
    ],
  )
  other.neighbours.close()
  await until(() => one.dead.length > 0)
  t.strictSame(one.dead, [other.neighbours.id])
})

t.test('limits the notifications buffered for a stalled process, then tells it to recheck the queue', async (t) => {
  const neighbour = await neighbourIn(t, await folder(t))
  const { neighbours, heard } = neighbour
  const { socket, lines, greet } = await connectTo(t, neighbour)
  greet()
  await until(() => heard.length > 0)
  socket.pause()
  const before = process.memoryUsage().external + process.memoryUsage().heapUsed
  const line = `out ${'x'.repeat(59)}\n`
  const text = line.repeat(1_024)
  for (let i = 0; i < 1_000; i++) {
    neighbours.notify(text)
    await new Promise((resolve) => setImmediate(resolve))
  }
  const grown = process.memoryUsage().external + process.memoryUsage().heapUsed - before
  t.ok(grown < 32 << 20, `${grown >> 20} MiB of 64`)
  socket.resume()
  await until(() => lines().at(-1) === recheckNotification && lines().length > 1)
  t.ok(lines().length < 40_000, `${lines().length} lines were sent`)
})
