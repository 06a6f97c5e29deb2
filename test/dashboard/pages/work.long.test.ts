import { join } from 'node:path'
import t from 'tap'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { hosted, writeFiles } from '../../apps/fixtures/hosts.js'
import { served } from '../../http/fixtures/ask.js'
import { flaws, openView, shows, submit } from '../fixtures/page.js'

t.test('Start and Stop report in words, and the cause of a failure is on the page', async (t) => {
  const { peer, host, folder } = await hosted(t)
  await writeFiles(join(folder, 'apps'), { 'shop/price.js': 'module.exports = () => 1' })
  const page = await openView(t, peer, 'work')
  await shows(page, '.empty', 'No services.')
  t.match(await submit(page, 'Start', { app: 'price' }), 'in the form folder/worker')
  t.match(await submit(page, 'Stop', { app: 'shop/prize' }), 'there is no start or stop request for app shop/prize')
  t.strictSame(host.apps(), [])
  t.match(await submit(page, 'Start', { app: 'no/such' }), /^Start requested\./)
  await shows(page, '.failures', `no/such failed on ${peer.name}: `)
  await submit(page, 'Start', { app: 'apps/shop/price' })
  await shows(page, '.work .row', 'running on 1 of 1')
  t.equal(await submit(page, 'Send', { service: 'apps/shop/price' }), 'The service returned 1')
  t.equal(await submit(page, 'Send', { service: '' }), 'Enter the name of a service.')
  t.match(await submit(page, 'Stop', { app: 'shop/price' }), /^Stop requested\./)
  await shows(page, '.work .row', 'stopped')
  t.notMatch(await page.locator('main').innerText(), /telepathine\.apps|"order"/)
  t.strictSame(await flaws(page), [])
})

t.test('a peer without an app host says so, and one entity type takes little room', async (t) => {
  const a = await served(t)
  const entities = new Entities(new Dispatcher(a), defineEntity('room', { methods: { enter: () => true } }))
  t.teardown(() => entities.stop())
  const page = await openView(t, a, 'work')
  for (const label of ['Start', 'Stop']) t.match(await submit(page, label, { app: 'a/b' }), 'does not host apps')
  const { height = Infinity } = (await page.getByRole('region', { name: 'Entities', exact: true }).boundingBox()) ?? {}
  t.ok(height < 150, `${height} pixels`)
})
