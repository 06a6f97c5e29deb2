import t from 'tap'
import { getPeerPort } from '../../../lib/peer/port.js'
import { maxSilenceMs } from '../../../lib/work/wire/unresponsive-peer-monitor.js'
import { long } from '../../fixtures/long.js'
import { Crew } from '../fixtures/crew.js'

/**
 * Creates a cluster in which every peer except the first serves `block`. The input of a `block` call is an array with
 * one duration per attempt: how long the handler stalls its peer, in ms.
 */
async function blocking(peers: number) {
  const crew = await Crew.of(peers)
  const runs: number[] = []
  for (let i = 1; i < peers; i++) {
    crew.work(i).serve('block', async (times: number[], { attempt }) => {
      runs.push(i)
      crew.sim.pause(i, times[attempt - 1] ?? 0)
      await crew.sleep(i, 1)
      return Buffer.alloc(200_000, attempt)
    })
  }
  await crew.sim.run(5_000)
  return { crew, sim: crew.sim, caller: crew.work(0), runs }
}

t.test('a stalled worker gets no new calls, but delivers its result and accepts calls once it recovers', async (t) => {
  const { crew, sim, caller } = await blocking(2)
  const both = crew.watch(caller.request('block', [10_000]).then(() => caller.request('block', [0])))
  await sim.run(8_000)
  t.has(await crew.error(caller.request('block', [0])), { code: 'ERR_NO_WORKER' })
  await sim.run(2_200)
  t.type(both.value, Buffer)
})

t.test('a stalled caller receives its result when it recovers', async (t) => {
  const { crew, sim, caller } = await blocking(2)
  crew.work(1).serve('slow', (_, { signal }) => crew.sleep(1, 8_000).then(() => signal.aborted))
  await sim.run(100)
  const call = crew.watch(caller.request('slow'))
  await sim.run(10)
  sim.pause(0, 10_000)
  await sim.run(10_500)
  t.equal(call.value, false)
})

long('an idempotent call to a stalled worker is also sent to another worker, and the first result wins', async (t) => {
  const cases = [
    [10_000, 0],
    [10_000, 20_000, 20_000],
    [20_000, 10_000, 20_000],
  ]
  for (const select of [undefined, { key: 'a' }]) {
    for (const times of cases) {
      const { crew, sim, caller, runs } = await blocking(4)
      const call = crew.watch(caller.request<Buffer>('block', times, { idempotent: true, select }))
      await sim.run(40_000)
      t.strictSame([call.value?.[0], runs.length], [times.indexOf(Math.min(...times)) + 1, times.length])
      for (const work of crew.works) t.has(work.stats, { pending: 0, inflight: 0 })
    }
  }
})

t.test('a call to a stalled worker fails if the process or machine crashes, or the stall persists', async (t) => {
  for (const [silent, withinMs] of [
    [false, 20],
    [true, 8_000],
    [undefined, maxSilenceMs],
  ] as const) {
    const { crew, sim, caller } = await blocking(2)
    const call = crew.watch(caller.request('block', [2 * maxSilenceMs], { timeout: 0 }))
    await sim.run(10_000)
    t.notOk(call.isSettled)
    if (silent !== undefined) sim.crash(1, { silent })
    await sim.run(withinMs)
    t.has(call.error, { code: 'ERR_PEER_LOST', maybeExecuted: true })
  }
})

t.test('the time limit for an unresponsive worker applies to each stall, not to the whole call', async (t) => {
  const { crew, sim, caller } = await blocking(2)
  crew.work(1).serve('long', () => crew.sleep(1, 1.5 * maxSilenceMs).then(() => 'done'))
  await sim.run(100)
  const call = crew.watch(caller.request('long', 0, { timeout: 0 }))
  await sim.run(100)
  for (let i = 0; i < 2; i++) {
    sim.pause(1, 0.9 * maxSilenceMs)
    await sim.run(0.9 * maxSilenceMs + 1_000)
  }
  t.equal(call.value, 'done')
})

t.test('a stream fails instead of skipping a value that was lost', async (t) => {
  const crew = await Crew.of(2)
  const port = getPeerPort(crew.peer(1))
  const send = port.send.bind(port)
  port.send = (to, parts) => (Buffer.concat(parts).includes('second') ? 0 : send(to, parts))
  crew.work(1).serve('words', async function* () {
    for (const word of ['first', 'second', 'third']) yield await crew.sleep(1, 10).then(() => word)
  })
  await crew.sim.run(100)
  const words = crew.work(0).stream('words')
  t.has(await crew.value(words.next()), { value: 'first' })
  t.has(await crew.error(words.next()), { code: 'ERR_PEER_LOST' })
})
