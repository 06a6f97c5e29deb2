import t from 'tap'
import { Dispatcher, type Handler } from '../../../lib/work/index.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { Crew } from '../fixtures/crew.js'

const latencyMs = 40

/**
 * Creates a caller and a joining worker. The worker's initial sync delays the first calls to it by several hundred
 * milliseconds.
 */
async function syncingWorker(handler: Handler<string>) {
  const crew = await Crew.of(1, { latencyMs: [latencyMs, latencyMs] })
  for (let i = 0; i < 100; i++) crew.peer(0).set(`page ${i}`, Buffer.alloc(20_000))
  await crew.sim.run(1_000)
  crew.works.push(new Dispatcher(crew.sim.add()))
  crew.work(1).serve('it', handler, { concurrency: 1 })
  await crew.value(crew.work(0).waitFor('it'))
  return { crew, caller: crew.work(0) }
}

for (const kind of ['request', 'push', 'stream'] as const) {
  t.test(`a ${kind} call that times out during the worker's initial sync never starts`, async (t) => {
    const started: string[] = []
    const { crew, caller } = await syncingWorker((input) => void started.push(input))
    const call = caller[kind]('it', 'expired', { timeout: 150 })
    const expired = crew.watch<unknown>('next' in call ? call.next() : call)
    await crew.value(caller.request('it', 'in time'))
    t.strictSame([expired.error?.code, started], ['ERR_TIMEOUT', ['in time']])
  })
}

t.test("a call's deadline is not extended by the time it spends waiting for the worker's initial sync", async (t) => {
  const seen: unknown[] = []
  const { crew, caller } = await syncingWorker(async (input, { deadline, signal }) => {
    await new Promise((resolve) => signal.addEventListener('abort', resolve))
    seen.push([input, ...[deadline!, crew.sim.now()].map((at) => Math.abs(at - dueAt) < 5)])
  })
  const dueAt: number = crew.sim.now() + latencyMs + 1_000
  // An accepted push is never cancelled by its caller, so only the worker's deadline applies.
  crew.watch(caller.push('it', 'running', { timeout: 1_000 }))
  crew.watch(caller.push('it', 'queued', { timeout: 900 }))
  await captureWarnings(async () => {
    await crew.sim.run(latencyMs + 950)
    t.equal(crew.work(1).stats.dropped, 1)
    await crew.sim.run(1_000)
  })
  t.strictSame(seen, [['running', true, true]])
})
