import t from 'tap'
import { groupEvents, functionsVersion } from '../../../lib/queue/postgres/wire.js'
import { noPostgres, postgres } from '../fixtures/postgres.js'
import { TestSchema } from './fixtures/engines.js'

t.test('a process waiting for a lock is told its position in the queue', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  const schema = new TestSchema(server.url)
  const [holder, waiter] = [await schema.open(t), await schema.open(t)]
  t.teardown(() => holder.engine.close().then(() => server.remove()))
  await waiter.engine.close()
  const request = { name: 'l', signal: new AbortController().signal, lost: () => undefined }
  const first = await holder.engine.locks.lock(request)
  const second = holder.engine.locks.lock(request)
  await holder.engine.locks.lock({ ...request, name: 'other' })

  let number = 0
  const tryLock = async () => {
    const tried_locks = [{ id: 1, name: '\\x6c', is_once: false }]
    const args = { process: waiter.engine.notices.process, number: ++number, is_look: false, tried_locks }
    const rows = await schema.sql<{ it: unknown }>(`select @.step_${functionsVersion}($1, null) it`, [args])
    return groupEvents(rows.map(({ it }) => it))
  }
  await tryLock()
  const { behind: before } = await tryLock()
  t.match(before, [{ 0: 1, 2: 2 }])
  t.strictSame((await tryLock()).behind, before, 'the line of waiters does not advance')
  await first?.release()
  const held = await second
  const { behind: after } = await tryLock()
  t.match(after, [{ 0: 1, 2: 1 }])
  t.not(after?.[0]?.[1], before?.[0]?.[1], 'the line has moved')
  await held?.release()
  t.match(await tryLock(), { granted: [{ 0: 1 }], behind: undefined })
})
