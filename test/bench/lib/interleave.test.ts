import t from 'tap'
import type { SystemName } from '../../../bench/lib/arguments.js'
import { withoutSetup, runInterleaved } from '../../../bench/lib/interleave.js'

const all = { includesSystem: () => true }
const failing = withoutSetup<'ms'>(() => Promise.reject(new Error('too slow\n    at a stack')))

t.test('alternates between the selected systems, and discards warm-up rounds', async (t) => {
  const order: SystemName[] = []
  const side = (name: SystemName) => withoutSetup(async () => ({ ms: order.push(name) }))
  const starters = { ours: side('ours'), redis: side('redis'), nats: side('nats') }
  const columns = await runInterleaved({ includesSystem: (name) => name !== 'nats' }, starters, {
    rounds: 2,
    warmUps: 1,
  })
  t.strictSame(order, ['ours', 'redis', 'redis', 'ours', 'ours', 'redis'])
  t.match(columns('ms'), { ours: { min: 4, max: 5, count: 2 }, rivals: { redis: { min: 3, max: 6, count: 2 } } })
})

t.test("if another system's benchmark fails, its processes are stopped and the other results are kept", async (t) => {
  let ended = 0
  const redis = async () => ({ ...(await failing()), processes: [{ end: async () => void ended++ }] })
  const steady = withoutSetup(async () => ({ ms: 1 }))
  const starters = { redis, serf: () => Promise.reject(new Error('no start')), ours: steady, nats: steady }
  const { ours, rivals = {}, gaveUp } = (await runInterleaved(all, starters, { rounds: 3 }))('ms')
  t.strictSame(gaveUp, { serf: 'no start', redis: 'too slow' })
  t.strictSame([ours?.count, rivals.nats?.count, Object.keys(rivals), ended], [3, 3, ['nats'], 1])
})

t.test('runInterleaved() rejects if the benchmark of telepathine itself fails', async (t) => {
  await t.rejects(runInterleaved(all, { ours: failing }, { rounds: 1 }), /too slow/)
})
