import { once } from 'node:events'
import t, { type Test } from 'tap'
import { Servent, type WorkerCallback } from '../../lib/servent/index.js'
import { until } from '../fixtures/until.js'
import { Nodes } from './fixtures/nodes.js'

const echo = ({ id }: { id: number }, callback: WorkerCallback): void => callback(null, id)

function servent(t: Test): Servent {
  const made = new Servent()
  t.teardown(() => made.close())
  return made
}

/** Starts two connected servents with an `echo` worker, and returns the first one's port. */
async function pair(t: Test): Promise<number> {
  const [first, second] = [servent(t).listen(), servent(t)]
  for (const each of [first, second]) each.createWorker('echo', echo)
  await once(first, 'listening')
  second.connect(first.address()!.port)
  await until(() => Object.keys(first.peers).length === 1)
  return first.address()!.port
}

for (const isListening of [false, true]) {
  const who = isListening ? 'a listening servent' : 'a new servent'
  t.test(`jobs that ${who} starts right after connect() run on all nodes with their original parameters`, async (t) => {
    const [port, newcomer] = [await pair(t), servent(t)]
    const worker = newcomer.createWorker('echo', echo)
    if (isListening) await once(newcomer.listen(), 'listening')
    newcomer.connect(port)
    const order = { id: 0 }
    const results = await Promise.all(
      [1, 2, 3].map(async (id) => {
        const data: unknown[] = []
        const job = worker
          .distribute()
          .on('data', (each) => data.push(each))
          .run(Object.assign(order, { id }))
        await once(job, 'end')
        return [...data, ...job.missing]
      }),
    )
    t.strictSame(results, [
      [1, 1, 1],
      [2, 2, 2],
      [3, 3, 3],
    ])
  })
}

t.test('a job times out on schedule, and lists an unresponsive connect() address in job.missing', async (t) => {
  const nodes = await Nodes.of(1)
  const worker = nodes.servent(0).connect(1, '10.9.9.9').createWorker('echo', echo)
  const missing = [{ peer: '10.9.9.9:1', reason: 'ERR_TIMEOUT' }]
  const limited = worker.distribute().setTTL(200).run({ id: 1 })
  const followed = nodes.follow(limited)
  await nodes.sim.run(200)
  t.strictSame([followed.events, limited.missing], [['data', 'end'], missing])
  await nodes.sim.run(3_000)
  const later = worker.distribute().run({ id: 1 })
  await nodes.sim.run(100)
  t.strictSame(later.missing, missing)
})

t.test('close() right after connect() leaves the servent closed', async (t) => {
  const [port, newcomer] = [await pair(t), servent(t)]
  const job = newcomer.connect(port).createWorker('echo', echo).distribute().run({ id: 1 })
  await Promise.all([newcomer.close(), once(job, 'end')])
  t.strictSame(job.missing, [{ peer: `127.0.0.1:${port}`, reason: 'ERR_STOPPED' }])
  t.doesNotThrow(() => newcomer.listen(), 'it has not started listening')
})
