import t from 'tap'
import { DuplicateJobError } from '../../../lib/work/index.js'
import { forEver, queuedCrew } from '../fixtures/simulated.js'

for (const id of [{ key: 'order' }, { dedupe: 'order' }]) {
  for (const size of [1, 300_000]) {
    t.test(`one of several jobs of ${size} bytes with ${JSON.stringify(id)} wins`, async (t) => {
      const { crew } = await queuedCrew(2)
      const settled = await Promise.allSettled(
        [0, 1, 0, 1].map((peer, at) =>
          crew.work(peer).enqueue('job', `${at}`.repeat(size), { ...id, duplicate: 'reject' }),
        ),
      )
      const winner = settled.findIndex(({ status }) => status === 'fulfilled')
      const token = await crew.work(0).enqueue('job', 'ignored', { ...id, duplicate: 'ignore' })
      t.strictSame(settled.splice(winner, 1), [{ status: 'fulfilled', value: token }])
      for (const { reason } of settled as PromiseRejectedResult[]) {
        t.type(reason, DuplicateJobError)
        t.match(reason, { code: 'ERR_KEY_REUSED', token, message: /"order" of "job" belongs to the job / })
      }
      crew.work(0).serve('job', (input: string) => input[0], { durable: true })
      t.equal(await crew.value(crew.work(0).outcome(token)), `${winner}`)
    })
  }
}

t.test("a running job's successor is not a duplicate", async (t) => {
  const { crew, sim } = await queuedCrew(1)
  const enqueue = (): Promise<string> => crew.work(0).enqueue('job', 1, { dedupe: 'id', duplicate: 'reject' })
  crew.work(0).serve('job', forEver, { durable: true })
  await enqueue()
  await sim.run(100)
  const token = await enqueue()
  await t.rejects(enqueue(), { code: 'ERR_KEY_REUSED', token })
})

t.test('a waiting job that can no longer start does not make a new job a duplicate', async (t) => {
  const { crew } = await queuedCrew(1)
  const work = crew.work(0)
  const options = { dedupe: 'id', duplicate: 'reject' } as const
  await work.enqueue('job', 'expired', { ...options, delay: 3_600_000, expiresAt: 1e11 })
  const token = await work.enqueue('job', 'new', options)
  await t.rejects(work.enqueue('job', 'duplicate', options), { token })
  work.serve('job', (input) => input, { durable: true })
  t.equal(await crew.value(work.outcome(token)), 'new')
})

t.test("the error for a canceled job's key has the token, and says that the job will never run", async (t) => {
  const { crew } = await queuedCrew(1)
  const work = crew.work(0)
  const token = await work.enqueue('job', 1, { key: 'k' })
  await crew.value(work.cancel(token))
  for (const duplicate of ['ignore', 'reject'] as const)
    await t.rejects(work.enqueue('job', 1, { key: 'k', duplicate }), { token, message: /will never run/ })
})

t.test('an invalid group or duplicate option is rejected', async (t) => {
  const work = (await queuedCrew(1)).crew.work(0)
  const client = { query: forEver }
  for (const [options, message] of [
    [{ group: '' }, /^option group must be a well-formed string/],
    [{ group: 7 }, /^option group must be a well-formed string/],
    [{ key: 'k', duplicate: true }, /^option duplicate must be/],
    [{ duplicate: 'reject' }, /unless key or dedupe is set/],
    [{ duplicate: 'reject', dedupe: 'id', replace: true }, /omitted with replace/],
    [{ duplicate: 'reject', key: 'k', client }, /omitted with both key and client/],
  ] as const)
    await t.rejects(work.enqueue('job', 1, options as never), { code: 'ERR_OPTION', message })
  await t.rejects(work.schedule('job', 1_000, 1, { group: 'a' } as never), { message: /^unknown option group/ })
  t.strictSame(await work.queues(), [])
})
