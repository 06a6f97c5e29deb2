import t from 'tap'
import { Telepathine } from '../../../lib/index.js'
import { Simulation } from '../../../simulation/index.js'

const count = (): number[] => ['SIGINT', 'SIGTERM'].map((signal) => process.listenerCount(signal))
let before: number[] = []
t.beforeEach(() => void (before = count()))
/** The number of listeners for each signal, not counting those of the test runner. */
const listeners = (): string =>
  count()
    .map((each, i) => each - before[i]!)
    .join()
const create = (port = 0): Telepathine => new Telepathine(port, [], { stopOnSignals: true })

t.test('a peer adds no listeners by default, or if it is simulated', async (t) => {
  const peers = [new Telepathine(0), new Telepathine(0, [], { stopOnSignals: false })]
  for (const peer of peers) await peer.start().ready()
  await new Simulation({ peers: 1, options: { stopOnSignals: true } }).run(100)
  t.equal(listeners(), '0,0')
  for (const peer of peers) await peer.stop()
})

t.test('a peer listens from its creation until it has stopped, and again after a restart', async (t) => {
  const peer = create()
  t.equal(listeners(), '1,1')
  for (const options of [undefined, { drainMS: 1, grace: 1_000 }]) {
    await peer.start().ready()
    const stopped = peer.stop(options)
    t.equal(listeners(), '1,1')
    await stopped
    t.equal(listeners(), '0,0')
  }
})

t.test('a peer that is restarted during its shutdown keeps listening', async (t) => {
  const peer = await create().start().ready()
  await Promise.all([peer.stop(), peer.start().ready()])
  t.equal(listeners(), '1,1')
  await peer.stop()
})

t.test('peers share their listeners until the last one is stopped, even if it never ran', async (t) => {
  const running = await create().start().ready()
  const [unstarted, failed] = [create(), create(running.port)]
  await t.rejects(failed.start().ready(), { code: 'EADDRINUSE' })
  for (const peer of [running, unstarted, failed]) {
    t.equal(listeners(), '1,1')
    await peer.stop()
  }
  t.equal(listeners(), '0,0')
})

t.test('invalid settings throw, and leave no listeners', async (t) => {
  const cases = [
    ['true', /option stopOnSignals must be an object.*afterStop/],
    [['SIGTERM'], /option stopOnSignals must be an object/],
    [{ grace: -1 }, /option stopOnSignals\.grace must be/],
    [{ timeoutMS: Infinity }, /option stopOnSignals\.timeoutMS must be a finite/],
    [{ afterStop: Promise.resolve() }, /option stopOnSignals\.afterStop must be a function/],
    [{ afterstop() {} }, /unknown option stopOnSignals\.afterstop/],
  ] as const
  for (const [stopOnSignals, message] of cases)
    t.throws(() => new Telepathine(0, [], { stopOnSignals } as never), { code: 'ERR_OPTION', message })
  t.throws(() => new Telepathine(0, ['no port'], { stopOnSignals: true }), { code: 'ERR_ADDRESS' })
  t.equal(listeners(), '0,0')
})
