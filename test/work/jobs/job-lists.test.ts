import t from 'tap'
import type { Call } from '../../../lib/work/index.js'
import { forEver, queuedCrew } from '../fixtures/simulated.js'

const hourMs = 3_600_000

/** Starts a producer and a worker. `steps` says what each successive attempt does: `hang`, or fail with that text. */
async function scripted(steps: string[], keep = hourMs) {
  const { crew, sim, restart } = await queuedCrew(2, { keep })
  const work = crew.work(0)
  const handler = (_: unknown, call: Call): unknown => {
    const step = steps.shift() ?? 'hang'
    call.retryAfter(10_000)
    if (step === 'hang') return forEver()
    throw new Error(step)
  }
  crew.work(1).serve('hook', handler, { durable: true })
  const describe = async (token: string): Promise<string> => {
    const { state, error } = (await crew.value(work.job(token))) ?? {}
    return `${state} ${error?.message}`
  }
  const crash = async (): Promise<void> => (sim.crash(1), sim.run(10_000))
  const recover = async (): Promise<void> => (restart(1).serve('hook', handler, { durable: true }), sim.run(3_000))
  return { crew, sim, work, describe, crash, recover }
}

t.test("a retrying job shows the previous attempt's error for longer than keep, but has no outcome", async (t) => {
  const { sim, work, describe } = await scripted(['first', 'second'], 1_000)
  const token = await work.enqueue('hook')
  await sim.run(9_000)
  await work.enqueue('other') // A write, which removes whatever has expired.
  t.equal(await describe(token), 'delayed first')
  t.match((await work.job(token))?.error, { code: 'ERR_HANDLER', cause: { name: 'Error', message: 'first' } })
  t.equal(await work.peek(token), undefined)
  t.equal(await work.retry(token), false)
  t.equal(await describe(token), 'delayed first', 'retry() leaves a job that is not dead unchanged')
  await sim.run(10_000)
  t.equal(await describe(token), 'delayed second')
  await sim.run(1_500)
  t.equal(await describe(token), 'running second')
})

t.test('an attempt that timed out has an error', async (t) => {
  const { sim, work, describe } = await scripted(['hang'])
  const token = await work.enqueue('hook', 1, { timeout: 100 })
  await sim.run(1_000)
  t.equal(await describe(token), 'delayed the attempt took longer than 100 ms')
})

t.test('an attempt that crashed has no error, even while the next one waits for a slot', async (t) => {
  const { crew, sim, work, describe, crash } = await scripted(['first', 'hang'])
  const token = await work.enqueue('hook')
  await sim.run(11_000)
  await crash()
  t.equal(await describe(token), 'waiting undefined')
  await work.pause('hook')
  work.serve('hook', forEver, { durable: true, concurrency: 1 })
  crew.watch(work.request('hook', 1, { target: crew.name(0) }))
  await sim.run(100)
  await work.resume('hook')
  await sim.run(1_000)
  t.equal(await describe(token), 'running undefined')
})

t.test('a retried dead letter does not show the errors from before it died', async (t) => {
  const { sim, work, describe, crash, recover } = await scripted(['old', 'hang', 'last', 'hang'])
  const token = await work.enqueue('hook', 1, { attempts: 3 })
  await sim.run(11_000)
  await crash()
  await recover()
  t.equal(await describe(token), 'dead last')
  await work.retry(token)
  await sim.run(1_000)
  await crash()
  t.equal(await describe(token), 'waiting undefined')
})

t.test('a job does not show the error of the job that it replaced', async (t) => {
  const { sim, work, describe, crash } = await scripted(['old', 'hang'])
  const token = await work.enqueue('hook', 1, { dedupe: 'id' })
  await sim.run(1_000)
  t.equal(await work.enqueue('hook', 2, { dedupe: 'id', replace: true }), token)
  await sim.run(1_000)
  await crash()
  t.equal(await describe(token), 'waiting undefined')
})

t.test('a job does not show the error of an earlier job with its key', async (t) => {
  const { crew, sim, work, describe, crash } = await scripted(['old', 'hang'], 1_000)
  const token = await work.enqueue('hook', 1, { key: 'k' })
  await sim.run(1_000)
  await crew.value(work.cancel(token))
  await sim.run(3_000)
  t.equal(await work.enqueue('hook', 1, { key: 'k' }), token)
  await sim.run(1_000)
  await crash()
  t.equal(await describe(token), 'waiting undefined')
})

t.test('an error that is too large is shortened', async (t) => {
  const { crew, sim } = await queuedCrew(1)
  const work = crew.work(0)
  const fail = (message: string, call: Call): never => {
    call.retryAfter(hourMs)
    throw Object.assign(new Error(message), { data: 'x'.repeat(100_000) })
  }
  work.serve('hook', fail, { durable: true })
  for (const message of ['short', 'long€'.repeat(40_000)]) {
    const token = await work.enqueue('hook', message)
    await sim.run(1_000)
    const { state, error } = (await work.job(token)) ?? {}
    t.strictSame(
      [state, error?.message.slice(0, 5), Reflect.get(error?.cause ?? {}, 'data')],
      ['delayed', message.slice(0, 5), undefined],
    )
  }
})
