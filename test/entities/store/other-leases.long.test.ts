/** A backup has the leases of the hosts that ran at that moment, with their addresses. */
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import { Telepathine } from '../../../lib/index.js'
import { Dispatcher, openQueue, type Queue } from '../../../lib/work/index.js'

const Counter = defineEntity('counter', { state: () => ({ n: 0 }), methods: { add: (entity) => ++entity.state.n } })

async function host(t: Test, where: string | Queue, timeout = 25_000) {
  const queue = typeof where === 'string' ? await openQueue(`file:${where}`) : where
  const peer = await new Telepathine(0).start().ready()
  const work = new Dispatcher(peer, { queue })
  t.teardown(async () => {
    await work.stop()
    await queue.close()
    await peer.stop()
  })
  return { queue, peer, tea: new Entities(work, Counter).get('tea', { timeout }) }
}

t.test('a host of a backup uses the copied states, and leaves the hosts of the original alone', async (t) => {
  const folder = t.testdir()
  const original = await host(t, join(folder, 'original'))
  await original.tea.add()
  await original.queue.backup(join(folder, 'copy'))
  await Promise.all([original.tea.add(), original.tea.add()])
  const copy = await host(t, join(folder, 'copy'))
  t.equal(await copy.tea.add(), 2)
  t.equal(await original.tea.add(), 4)
  t.strictSame(copy.peer.livePeers(), [])
})

t.test('a host on a server does not connect to an unknown holder, as the queue may be a copy', async (t) => {
  const queue = await openQueue('memory:')
  const original = await host(t, queue)
  await original.tea.add()
  const stranger = await host(t, queue, 4_000)
  await t.rejects(stranger.tea.add(), { code: 'ERR_TIMEOUT', maybeExecuted: false })
  t.strictSame(stranger.peer.livePeers(), [])
  t.equal(await original.tea.add(), 2)
})
