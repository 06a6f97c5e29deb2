import t from 'tap'
import { PeerTimers } from '../../lib/peer/peer-timers.js'
import { World } from '../fixtures/world.js'

t.test('timer delays are measured from start(), and repeating timers run until stop()', async (t) => {
  const world = new World()
  const agenda = new PeerTimers(world.clock)
  const done: string[] = []
  agenda.add(10, () => done.push(`once ${world.now}`), false)
  agenda.add(10, () => done.push(`again ${world.now}`), true)
  await world.run(50)
  t.strictSame(done, [])
  agenda.start()
  await world.run(25)
  agenda.stop()
  await world.run(50)
  t.strictSame(done, ['once 60', 'again 60', 'again 70'])
})

t.test('a restart reschedules repeating timers and timers that have not fired yet', async (t) => {
  const world = new World()
  const agenda = new PeerTimers(world.clock)
  const done: string[] = []
  agenda.start()
  agenda.add(10, () => done.push('early'), false)
  agenda.add(30, () => done.push('late'), false)
  agenda.add(20, () => done.push('again'), true)
  await world.run(15)
  agenda.stop()
  agenda.start()
  await world.run(35)
  t.strictSame(done, ['early', 'again', 'late'])
})
