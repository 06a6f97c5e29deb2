import t from 'tap'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { sleep } from '../../../lib/common/async/wait.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { Simulation } from '../../../simulation/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'

const [size, concurrency, taskMs, runMs] = [32, 2, 3_000, 60_000]

/**
 * Runs all workers at 80% utilization. Returns the mean time that calls wait, as a multiple of the mean task duration,
 * and the load-balancing overhead in messages per peer per second.
 */
async function balance(callers: number, select: 'p2c' | 'least-loaded' | 'random') {
  const sim = new Simulation({ peers: size, seed: 1 })
  const random = seededRandom(1)
  const exponential = (mean: number): number => -Math.log(1 - random.unit()) * mean
  await sim.run(5_000)
  const { clock } = getPeerPort(sim.peers[0])
  const all = sim.peers.map((peer) => {
    const work = new Dispatcher(peer)
    work.serve('task', (ms) => sleep(clock, ms as number), { concurrency, queue: 1_000 })
    if (select === 'least-loaded') work.status = () => work.stats.inflight
    return work
  })
  const messagesIn = async (ms: number): Promise<number> => {
    const before = sim.stats().messages
    await sim.run(ms)
    return sim.stats().messages - before
  }
  await sim.run(3_000)
  const idleMessages = (await messagesIn(runMs / 10)) * 10
  const waits: number[] = []
  let calls = 0
  for (let at = 0; at < runMs; at += exponential(taskMs / (0.8 * concurrency * size)), calls++) {
    const [caller, ms] = [all[random.below(callers)] as Dispatcher, exponential(taskMs)]
    clock.after(at, () => {
      const dueAt = sim.now() + ms
      void caller.request('task', ms, { select, timeout: 600_000 }).then(() => waits.push(sim.now() - dueAt))
    })
  }
  const messages = ((await messagesIn(runMs)) - idleMessages - 2 * calls) / size / (runMs / 1_000)
  while (waits.length < calls) await sim.run(5_000)
  return { wait: waits.reduce((sum, ms) => sum + ms) / calls / taskMs, messages }
}

t.setTimeout(fileTimeoutMs)

t.test('calls are balanced across 32 busy peers with few load advertisements', async (t) => {
  const byChance = await balance(size, 'random')
  const [many, one] = [await balance(size, 'p2c'), await balance(1, 'least-loaded')]
  t.comment(JSON.stringify({ byChance, many, one }))
  for (const { messages } of [byChance, many, one]) t.ok(messages <= 20)
  t.ok(many.wait < byChance.wait / 2, 'many callers know the loads by their probes')
  t.ok(one.wait < byChance.wait, 'one caller knows the status from the workers')
})
