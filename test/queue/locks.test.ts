import { once } from 'node:events'
import { pathToFileURL } from 'node:url'
import t from 'tap'
import type { LockRequest } from '../../lib/queue/engine.js'
import { Queue } from '../../lib/queue/queue.js'
import { type LockOptions, openQueue } from '../../lib/work/index.js'
import { folder, peerWith } from '../work/fixtures/queued.js'
import { VirtualClock } from '../work/fixtures/ticks.js'
import { lockContract } from './fixtures/lock-contract.js'
import { ManualEngine } from './fixtures/manual.js'
import { memoryQueue } from './fixtures/memory.js'

t.test('a file queue passes the contract tests for locks', async (t) => {
  const url = pathToFileURL(await folder(t)).href
  await lockContract(t, () => openQueue(url))
})

t.test('a memory queue passes the contract tests for locks', (t) => lockContract(t, memoryQueue().open))

t.test('lock() rejects invalid names, functions and options', async (t) => {
  const queue = await openQueue(`file:${await folder(t)}`)
  t.teardown(() => queue.close())
  const act = (): boolean => t.fail('called')
  for (const name of ['', 'x'.repeat(201), '\ud83d', 7 as never]) {
    await t.rejects(queue.lock(name, act), { code: 'ERR_KEY', message: /^lock name must be/ })
  }
  await t.rejects(queue.lock('x', 'act' as never), { code: 'ERR_OPTION', message: /^lock function must be/ })
  for (const options of [{ wait: -1 }, { wait: 'long' }, { ttl: 1 }, { signal: {} }, 5] as LockOptions[]) {
    await t.rejects(queue.lock('x', act, options), { code: 'ERR_OPTION' })
  }
})

t.test('lock() times out at the right time even if the wait exceeds the 25-day limit of setTimeout', async (t) => {
  const clock = new VirtualClock(1_800_000_000_000)
  const locks = { lock: ({ signal }: LockRequest) => once(signal, 'abort').then(() => undefined) }
  const queue = new Queue('manual', Object.assign(new ManualEngine(), { locks }), clock)
  const [waitMs, beganAt] = [30 * 86_400_000, clock.ms]
  const refused = t.rejects(
    queue.lock('x', () => t.fail('called'), { wait: waitMs }),
    { code: 'ERR_BUSY' },
  )
  let endedAt = beganAt
  while (clock.advance(beganAt + 2 * waitMs)) endedAt = clock.ms
  t.equal(endedAt - beganAt, waitMs)
  await refused
})

t.test('if the engine does not support locks, the error lists the engines that do', async (t) => {
  const queue = new Queue('manual', new ManualEngine())
  const refused = { code: 'ERR_OPTION', message: /a queue in a directory \(file:\) or on NATS JetStream \(nats:\)/ }
  await t.rejects(
    queue.lock('x', () => 1),
    refused,
  )
  const { work } = await peerWith(t, queue)
  t.throws(() => work.lead('x', () => 1), refused)
})
