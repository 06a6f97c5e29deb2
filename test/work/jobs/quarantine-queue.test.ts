import t, { type Test } from 'tap'
import { deferred } from '../../../lib/common/async/wait.js'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { systemClock } from '../../../lib/common/time/clock.js'
import { Telepathine } from '../../../lib/index.js'
import { MemoryConnection, MemoryQueueState } from '../../../lib/queue/memory/connection.js'
import { noFaults } from '../../../lib/queue/memory/faults.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { MemoryQueue } from '../../../lib/work/queues/memory-queue.js'
import { until } from '../../fixtures/until.js'
import { captureWarnings } from '../../fixtures/warnings.js'

/** Creates a peer with its own queue, which holds one job that has been interrupted by two worker crashes. */
async function withQuarantinedJob(t: Test) {
  const store = new MemoryQueueState(60_000)
  const [peer, queue] = [await new Telepathine(0).start().ready(), new MemoryQueue(store)]
  t.teardown(() => peer.stop().then(() => queue.close()))
  const work = new Dispatcher(peer, { queue })
  const token = await work.enqueue('a')
  const isIn = (state: string): Promise<void> => until(async () => (await work.job(token))?.state === state)
  for (const _ of [1, 2]) {
    const worker = new MemoryConnection({ store, clock: systemClock, random: seededRandom(1), faults: () => noFaults })
    await new Promise((resolve) => void worker.engine.consume('a', 1, resolve))
    worker.crash()
    await isIn('waiting')
  }
  return { work, token, isIn }
}

t.test('jobs quarantined after worker crashes run one at a time per process, even across queues', async (t) => {
  const peers = [await withQuarantinedJob(t), await withQuarantinedJob(t), await withQuarantinedJob(t)] as const
  const [, withdrawn, last] = peers
  const begun: number[] = []
  const ended = deferred()
  await captureWarnings(async () => {
    for (const [at, { work, isIn }] of peers.entries()) {
      work.serve('a', () => (begun.push(at), ended.promise), { durable: true })
      await isIn('running')
    }
    await withdrawn.work.stop()
    t.strictSame(begun, [0])
    ended.resolve()
    await last.work.outcome(last.token)
  })
  t.strictSame(begun, [0, 2])
})
