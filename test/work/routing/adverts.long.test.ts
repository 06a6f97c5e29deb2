import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import t from 'tap'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import * as present from '../../../lib/index.js'
import * as presentWork from '../../../lib/work/index.js'
import { releasedPackage } from '../../fixtures/release.js'
import { until } from '../../fixtures/until.js'

t.test('a peer on the previous release can read the load of a peer that hosts entities', async (t) => {
  const lib = pathToFileURL(join(await releasedPackage(), 'dist/lib')).href
  const released = (await import(`${lib}/index.js`)) as typeof present
  const releasedWork = (await import(`${lib}/work/index.js`)) as typeof presentWork
  const host = await new present.Telepathine(0).start().ready()
  const old = await new released.Telepathine(0, [host.name]).start().ready()
  t.teardown(() => Promise.all([host.stop(), old.stop()]))
  const [work, caller] = [new presentWork.Dispatcher(host), new releasedWork.Dispatcher(old)]
  await new Entities(work, defineEntity('room', { methods: { enter: () => true } })).get('tea').enter()
  work.status = () => 4711
  work.serve('echo', (input) => input)
  await until(() => caller.workers('echo')[0]?.load === 4711)
  t.equal(await caller.request('echo', 7), 7)
})
