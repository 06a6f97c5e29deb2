import { getEventListeners } from 'node:events'
import t from 'tap'
import { queuedCrew } from '../../work/fixtures/simulated.js'

t.test('operations that share an abort signal add one listener to it, and all settle when it aborts', async (t) => {
  const { crew, sim, queue } = await queuedCrew(1)
  const [peer, work] = [crew.peer(0), crew.work(0)]
  const token = await crew.value(work.enqueue('unserved'))
  const controller = new AbortController()
  const { signal } = controller
  const waits = [1, 2].flatMap((): Promise<unknown>[] => [
    work.outcome(token, { signal }),
    work.waitFor('unserved', { signal }),
    queue.lock('l', (hold) => new Promise((end) => hold.signal.addEventListener('abort', end)), { signal }),
    peer.listen('event', { signal }).next(),
    peer.watch('key', { signal }).next(),
    peer.map('m').watch('**', { signal }).next(),
  ])
  const ended = crew.watch(Promise.allSettled(waits))
  await sim.run(10)
  t.equal(getEventListeners(signal, 'abort').length, 1)
  controller.abort()
  await crew.value(ended)
  t.equal(getEventListeners(signal, 'abort').length, 0)
})
