import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import t from 'tap'
import { Crew } from '../fixtures/crew.js'

t.test("a call's result is not corrupted when a tracing channel subscriber calls peer.set()", async (t) => {
  const crew = await Crew.of(2)
  crew.work(1).serve('role', () => 'guest')
  await crew.sim.run(100)
  const publish = (): void => void crew.sim.peers[1]?.set('served', 'admin')
  subscribe('tracing:telepathine:serve:asyncEnd', publish)
  t.teardown(() => void unsubscribe('tracing:telepathine:serve:asyncEnd', publish))
  t.equal(await crew.value(crew.work(0).request('role', 'dora')), 'guest')
  t.equal(crew.sim.peers[1]?.get('served'), 'admin')
})
