import t from 'tap'
import { systemClock } from '../../../lib/common/time/clock.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { getDispatcherInternals } from '../../../lib/work/dispatcher.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { ResponseReplayBuffer } from '../../../lib/work/wire/response-replay-buffer.js'
import { maxSilenceMs } from '../../../lib/work/wire/unresponsive-peer-monitor.js'
import { Crew } from '../fixtures/crew.js'
import { forEver } from '../fixtures/simulated.js'

/** Resets the connection between peers 0 and 1, but lets them reconnect. */
function reset({ sim }: Crew): void {
  sim.network.refuse(0, 1)
  sim.network.refuse(1, 0)
  sim.heal()
}

async function all(values: AsyncIterable<Buffer>): Promise<string[]> {
  const read: string[] = []
  for await (const value of values) read.push(summary(value))
  return read
}

const summary = (value: Buffer): string => `${value.length} of ${value.at(-1)}`
const sizes = [10, 400_000, 20, 30, 100_000]

for (const [who, blocked] of Object.entries({ caller: 0, worker: 1 })) {
  t.test(`requests and streams survive a connection reset while the ${who} is stalled`, async (t) => {
    const crew = await Crew.of(2)
    const { sim } = crew
    const [caller, worker] = [crew.work(0), crew.work(1)]
    let runs = 0
    const begin = (): Promise<void> => (runs++, crew.sleep(1, 200))
    worker.serve('value', ([bytes]: [number]) => begin().then(() => Buffer.alloc(bytes, 7)))
    worker.serve('failure', () => begin().then(() => Promise.reject(new Error('on purpose'))))
    worker.serve('values', async function* () {
      await begin()
      for (const [i, bytes] of sizes.entries()) yield Buffer.alloc(bytes, i)
    })
    await sim.run(100)
    for (const blockMs of [0, 1_000, 12_000]) {
      // The last five values of `breakMs` reset the connection while the responses are in flight.
      for (const breakMs of [0, 900, 4_000, ...[0, 1, 2, 4, 7].map((ms) => Math.max(100, blockMs) + ms)]) {
        runs = 0
        const outcomes = Promise.all([
          caller.request<Buffer>('value', [10]).then(summary),
          caller.request<Buffer>('value', [1_000_000, Buffer.alloc(100_000)]).then(summary),
          caller.request('failure').catch(({ code }) => code),
          all(caller.stream('values')),
        ])
        const watched = crew.watch(outcomes)
        await sim.run(100)
        sim.pause(blocked, blockMs)
        await sim.run(breakMs)
        reset(crew)
        await sim.run(blockMs + 3_000)
        const expected = ['10 of 7', '1000000 of 7', 'ERR_HANDLER', sizes.map((bytes, i) => `${bytes} of ${i}`)]
        t.strictSame([watched.error, watched.value, runs], [undefined, expected, 4], `${blockMs} ms, at ${breakMs}`)
        t.has({ ...worker.stats, pending: caller.stats.pending }, { pending: 0, inflight: 0, heldBytes: 0 })
      }
    }
  })
}

t.test('a call to a stalled, disconnected worker fails if the worker crashes or stays silent too long', async (t) => {
  for (const [silent, withinMs] of [
    [false, 5_000],
    [true, 8_000],
    [undefined, maxSilenceMs],
  ] as const) {
    const crew = await Crew.of(2)
    crew.work(1).serve('it', forEver)
    await crew.sim.run(100)
    const call = crew.watch(crew.work(0).request('it', 0, { timeout: 0 }))
    await crew.sim.run(100)
    crew.sim.pause(1, 2 * maxSilenceMs)
    reset(crew)
    await crew.sim.run(20_000)
    t.notOk(call.isSettled)
    if (silent !== undefined) crew.sim.crash(1, { silent })
    await crew.sim.run(withinMs)
    t.has(call.error, { code: 'ERR_PEER_LOST', maybeExecuted: true })
  }
})

t.test('a worker resends a response only until the caller has acknowledged it', async (t) => {
  const crew = await Crew.of(2)
  crew.work(1).serve('it', () => 'answer')
  await crew.sim.run(100)
  const port = getPeerPort(crew.peer(1))
  const send = port.send.bind(port)
  let sent = 0
  port.send = (to, parts) => ((sent += Number(Buffer.concat(parts).includes('answer'))), send(to, parts))
  for (const [waitMs, times] of [
    [0, 2],
    [1_100, 1],
  ] as const) {
    sent = 0
    await crew.value(crew.work(0).request('it'))
    await crew.sim.run(waitMs)
    reset(crew)
    await crew.sim.run(3_000)
    t.equal(sent, times)
  }
})

t.test('a new dispatcher ignores a resent response meant for the dispatcher that it replaced', async (t) => {
  const crew = await Crew.of(2)
  crew.work(1).serve('echo', (ms: number) => crew.sleep(1, ms).then(() => ms))
  await crew.sim.run(100)
  await crew.value(crew.work(0).request('echo', 1))
  await crew.value(crew.work(0).stop())
  const call = crew.watch(new Dispatcher(crew.peer(0)).request('echo', 500))
  await crew.sim.run(10)
  reset(crew)
  t.equal(await crew.value(call), 500)
})

t.test('a call whose result was lost with a connection waits for the resent result instead of failing', async (t) => {
  const crew = await Crew.of(2)
  crew.work(1).serve('it', () => 'answer')
  await crew.sim.run(100)
  await crew.value(crew.work(0).request('it'))
  const [caller, worker] = [getDispatcherInternals(crew.work(0)).router, getDispatcherInternals(crew.work(1)).router]
  const [send, frame] = [worker.port.send.bind(worker.port), worker.frame.bind(worker)]
  worker.port.send = () => 0
  const call = crew.watch(crew.work(0).request('it'))
  await crew.sim.run(100)
  // The worker receives the caller's list of pending calls. In the same event loop iteration, a new connection replaces
  // the connection on which the result was lost.
  worker.frame = (bytes, from) => {
    frame(bytes, from)
    worker.frame = frame
    worker.port.send = send
    worker.linkUp(from)
  }
  caller.linkUp(worker.port.name)
  t.equal(await crew.value(call), 'answer')
})

t.test('hasBacklog stays true until the caller acknowledges responses that overflowed the buffer', async (t) => {
  const probes: ((isAnswered: boolean) => void)[] = []
  const answers = new ResponseReplayBuffer(systemClock, { post: () => undefined, probe: (ended) => probes.push(ended) })
  const response = new Uint8Array(40_000)
  do answers.post(response)
  while (!answers.isEmpty)
  probes.shift()?.(true)
  t.ok(answers.hasBacklog, 'only the first response is confirmed')
  probes.shift()?.(true)
  t.notOk(answers.hasBacklog)
})
