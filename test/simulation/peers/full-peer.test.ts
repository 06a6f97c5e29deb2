import t from 'tap'
import { deferred } from '../../../lib/common/async/wait.js'
import type { Telepathine } from '../../../lib/index.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { Simulation } from '../../../simulation/index.js'

t.test('writes and events during a graceful shutdown are not reported as violations', async (t) => {
  const sim = new Simulation({ peers: 3, seed: 1 })
  const [caller, worker] = sim.peers as [Telepathine, Telepathine]
  const heard: unknown[] = []
  caller.hear('step', (step) => heard.push(step))
  worker.set('busy', true)
  const { promise: released, resolve: release } = deferred()
  new Dispatcher(worker).serve('finish', async () => {
    await released
    worker.delete('busy')
    worker.set('result', 42)
    worker.say('step', 'during the shutdown')
  })
  const work = new Dispatcher(caller)
  await sim.run(3_000)
  const call = work.request('finish')
  await sim.run(100)

  const stopped = worker.stop({ grace: 2_000 })
  await sim.run(500)
  release()
  await sim.run(10_000)
  await Promise.all([call, stopped])
  t.strictSame([caller.getRemote(worker.name, 'busy'), caller.getRemote(worker.name, 'result')], [undefined, 42])

  worker.start()
  worker.say('step', 'while restarting')
  await sim.run(30_000)
  t.strictSame(heard, ['during the shutdown', 'while restarting'])
  t.strictSame(sim.violations, [])
})

t.test('a crash during a graceful shutdown is not reported as a violation', async (t) => {
  const sim = new Simulation({ peers: 3, seed: 1 })
  const [caller, worker] = sim.peers as [Telepathine, Telepathine]
  new Dispatcher(worker).serve('hang', () => new Promise(() => {}))
  const work = new Dispatcher(caller)
  await sim.run(3_000)
  const failed = t.rejects(work.request('hang'), { code: 'ERR_PEER_LOST' })
  await sim.run(100)

  void worker.stop({ grace: 5_000 })
  await sim.run(200)
  sim.crash(1)
  await sim.run(10_000)
  await failed
  t.strictSame(sim.violations, [])
})

t.test('start() during stop() is not reported as a violation', async (t) => {
  for (const options of [{}, { grace: 1_000 }]) {
    for (const delayMs of [0, 1, 2, 4, 20]) {
      const sim = new Simulation({ peers: 3, seed: 1 })
      const [reader, peer] = sim.peers as [Telepathine, Telepathine]
      const heard: unknown[] = []
      reader.hear('step', (step) => heard.push(step))
      peer.set('old', true)
      await sim.run(2_000)

      void peer.stop(options)
      if (delayMs > 0) await sim.run(delayMs)
      peer.start(() => peer.set('started', true))
      peer.set('color', 'green')
      peer.delete('old')
      peer.say('step', 'restarting')
      await sim.run(8_000)
      const keys = reader.getRemoteKeys(peer.name).sort()
      const when = `${delayMs} ms after stop(${JSON.stringify(options)})`
      t.strictSame([sim.violations, keys, heard], [[], ['color', 'started'], ['restarting']], when)
    }
  }
})

t.test('start() leaves no timer behind when it cuts a grace period short', async (t) => {
  for (const stopsFirst of ['peer', 'dispatcher']) {
    const sim = new Simulation({ peers: 3, seed: 1, latencyMs: [0.1, 0.2] })
    const [caller, worker] = sim.peers as [Telepathine, Telepathine]
    const serving = new Dispatcher(worker)
    serving.serve('hang', () => new Promise(() => {}))
    const work = new Dispatcher(caller)
    await sim.run(3_000)
    const failed = t.rejects(work.request('hang'))
    await sim.run(100)

    if (stopsFirst === 'dispatcher') void serving.stop({ grace: 5_000 })
    void worker.stop(stopsFirst === 'peer' ? { grace: 5_000 } : {})
    await sim.run(201)
    worker.start()
    await sim.run(10_000)
    await failed
    t.strictSame(sim.violations, [], stopsFirst)
  }
})
