import { readdir, readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t from 'tap'
import { CommandStore } from '../../../lib/apps/rollout/command-store.js'
import { createCommandIdAndTime, type Want } from '../../../lib/apps/rollout/app-state.js'
import { tempFolder } from '../fixtures/archive.js'

const now = Date.UTC(2026, 0, 1)
const want = (before?: Want): Want => {
  return { run: true, ...createCommandIdAndTime(before, now), peers: undefined, hash: undefined, version: undefined }
}

t.test("persists each app's latest desired state across restarts", async (t) => {
  const folder = await tempFolder(t)
  const orders = new CommandStore(join(folder, 'orders.json'))
  await orders.load(now)
  const first = want()
  const second = want(first)
  t.ok(orders.setIfNewer('zoo/echo', first))
  t.ok(orders.setIfNewer('zoo/echo', second))
  t.notOk(orders.setIfNewer('zoo/echo', first), 'not the one before')
  t.notOk(orders.setIfNewer('zoo/echo', second), 'nor the same again')
  t.ok(orders.setIfNewer('zoo/other', first))
  orders.markProven('zoo/echo', first.order)
  t.equal(orders.all.get('zoo/echo')?.isProven, false, 'another order was seen to run')
  orders.markProven('zoo/echo', second.order)
  await orders.close()
  t.strictSame(await readdir(folder), ['orders.json'])
  const again = new CommandStore(join(folder, 'orders.json'))
  await again.load(now)
  t.match(
    [...again.all],
    [
      ['zoo/echo', { want: second, isProven: true }],
      ['zoo/other', { isProven: false }],
    ],
  )
})

t.test('ignores a corrupt file and invalid entries', async (t) => {
  const file = join(await tempFolder(t), 'orders.json')
  for (const text of ['', '{', 'null', '7', '{"a":1}', '[null,7,{}]', '[{"app":"../x","want":{}}]']) {
    await writeFile(file, text)
    const orders = new CommandStore(file)
    await orders.load(now)
    t.equal(orders.all.size, 0, text)
  }
  const good = { app: 'zoo/echo', want: want(), isProven: 'yes' }
  await writeFile(file, JSON.stringify([good, { ...good, app: 'zoo/late', want: { ...want(), at: now * 2 } }]))
  const orders = new CommandStore(file)
  await orders.load(now)
  t.strictSame([...orders.all.keys()], ['zoo/echo'])
  t.equal(orders.all.get('zoo/echo')?.isProven, false)
})

t.test("warns and continues if the file can't be written", async (t) => {
  const orders = new CommandStore(join(await tempFolder(t), 'nowhere', 'orders.json'))
  await orders.load(now)
  const warned = new Promise((resolve) => process.once('warning', resolve))
  t.ok(orders.setIfNewer('zoo/echo', want()))
  t.match(await warned, { message: /^orders .*nowhere.orders\.json cannot be written: ENOENT/ })
  await orders.close()
  t.equal(orders.all.size, 1)
})

t.test('stores the desired state of at most 10,000 apps', async (t) => {
  const file = join(await tempFolder(t), 'orders.json')
  const orders = new CommandStore(file)
  await orders.load(now)
  for (let n = 0; n < 10_010; n++) orders.setIfNewer(`zoo/${n}`, want())
  t.equal(orders.all.size, 10_000)
  t.ok(orders.setIfNewer('zoo/7', want(orders.all.get('zoo/7')?.want)), 'those that are known can still be ordered')
  await orders.close()
  t.equal((JSON.parse(await readFile(file, 'utf8')) as unknown[]).length, 1 + 10_000, 'and the format')
})
