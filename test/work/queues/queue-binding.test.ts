import t from 'tap'
import { queuedCrew } from '../fixtures/simulated.js'

t.test('enqueue() during shutdown fails with ERR_STOPPED rather than reporting a missing queue', async (t) => {
  const { crew } = await queuedCrew(2)
  const work = crew.work(0)
  work.serve('slow', () => crew.sleep(0, 5_000))
  await crew.sim.run(100)
  crew.watch(crew.work(1).request('slow', null))
  await crew.sim.run(100)
  const stopping = crew.watch(work.stop())
  const codes = new Set<string>()
  while (!stopping.isSettled) {
    work.enqueue('job', null).catch(({ code }: NodeJS.ErrnoException) => codes.add(code as string))
    await crew.sim.run(100)
  }
  await t.rejects(work.enqueue('job', null), { code: 'ERR_STOPPED' })
  t.strictSame(
    [...codes].filter((code) => code !== 'ERR_STOPPED'),
    [],
  )
})
