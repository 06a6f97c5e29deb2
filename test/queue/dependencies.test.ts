import t from 'tap'
import { isSuccess } from '../../lib/queue/dependencies.js'
import { encodeOutcome } from '../../lib/work/jobs/job.js'
import { toErrorRecord } from '../../lib/work/wire/error-record.js'
import { forEver, queuedCrew } from '../work/fixtures/simulated.js'

t.test('isSuccess() is true for an encoded result and false for an encoded failure', async (t) => {
  const common = { peer: 'p', attempt: 1 }
  const result = { format: 0, bytes: new Uint8Array(100_000), blob: undefined } as const
  t.equal(isSuccess(encodeOutcome({ ...common, isDone: true, result })), true)
  for (const record of [undefined, toErrorRecord(new Error('no'), true)]) {
    t.equal(isSuccess(encodeOutcome({ ...common, isDone: false, code: 'ERR_HANDLER', message: '', record })), false)
  }
})

for (const ending of ['runs', 'expires', 'outlasts a shutdown', 'outlasts a crash'] as const) {
  t.test(`a dependent job is not expired early by a peer whose clock is ahead (the job ${ending})`, async (t) => {
    const { crew, sim, restart } = await queuedCrew(2)
    const [work, ahead] = [crew.work(0), crew.work(1)]
    const serve = (worker: typeof work) => worker.serve('second', () => 'done', { durable: true })
    const after = [await work.enqueue('first')]
    const token = await work.enqueue('second', 0, { after, attempts: 1, expiresAt: sim.now() + 20_000 })
    sim.skewClock(1, 60_000)
    ahead.serve('other', forEver, { durable: true })
    serve(work)
    const outcome = crew.watch(ahead.outcome(token).catch(({ code }: NodeJS.ErrnoException) => code))
    await sim.run(1_150)
    t.equal(outcome.isSettled, false)
    if (ending === 'outlasts a shutdown') await work.stop({ grace: 0 })
    if (ending.startsWith('outlasts')) {
      sim.crash(0)
      serve(restart(0))
    }
    if (ending !== 'expires') ahead.serve('first', () => 0, { durable: true })
    await sim.run(20_000)
    t.equal(outcome.value, ending === 'expires' ? 'ERR_TIMEOUT' : 'done')
  })
}
