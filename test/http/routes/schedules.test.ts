import t from 'tap'
import { Queue } from '../../../lib/queue/queue.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { ManualEngine } from '../../queue/fixtures/manual.js'
import { ask, served } from '../fixtures/ask.js'
import { queued } from '../fixtures/queued.js'

t.test('schedules can be listed, run, paused, resumed and removed', async (t) => {
  const { peer, work } = await queued(t, { http: { token: 'long-secret' } })
  const headers = { authorization: 'Bearer long-secret' }
  const change = (method: string, path: string) => ask(peer, path, { method, headers })
  const list = async () => (await ask(peer, '/schedules', { headers })).json
  t.strictSame(await list(), [])
  await work.schedule('mail/send', '0 3 * * *', 'input', { attempts: 1 })
  work.serve(
    'mail/send',
    () => {
      throw new Error('no address')
    },
    { durable: true },
  )
  t.match(await list(), [{ name: 'mail/send', when: '0 3 * * *', timeZone: 'UTC', isPaused: false }])

  t.match(await ask(peer, '/schedules/mail/send', { method: 'POST' }), { status: 401 }, 'that needs the token')
  const run = await change('POST', '/schedules/mail/send')
  const { token } = run.json as { token: string }
  t.match(run, { status: 202, headers: { location: `/jobs/${token}` } })
  await t.rejects(work.outcome(token))
  const failed = { lastToken: token, lastOutcome: 'failed', lastError: { code: 'ERR_HANDLER', message: 'no address' } }
  t.match(await list(), [failed])

  t.match(await change('POST', '/pauses/mail%2Fsend'), { status: 204 })
  t.match(await list(), [{ isPaused: true }])
  t.match(await change('DELETE', '/pauses/mail%2Fsend'), { status: 204 })
  t.match(await list(), [{ isPaused: false }])
  t.match(await change('DELETE', '/schedules/mail/send'), { status: 204 })
  t.strictSame(await list(), [])
  const paths = [
    ['POST', '/schedules/x'],
    ['DELETE', '/schedules/x'],
    ['POST', '/pauses/x'],
    ['DELETE', '/pauses/x'],
  ]
  for (const [method = '', path = ''] of paths) {
    t.match(await change(method, path), { status: 404, json: { error: { message: 'no schedule has this name' } } })
  }
})

t.test("the message and data of a schedule's last error are shown only to authenticated clients", async (t) => {
  const { peer, work } = await queued(t, { http: { token: 'long-secret', private: false } })
  work.serve(
    'bill',
    () => {
      throw Object.assign(new Error('the card of Anna was declined'), { data: { customer: 'Anna' } })
    },
    { durable: true },
  )
  await work.schedule('bill', '0 3 1 1 *', undefined, { id: 'yearly', attempts: 1 })
  const run = await ask(peer, '/schedules/yearly', { method: 'POST', headers: { authorization: 'Bearer long-secret' } })
  await t.rejects(work.outcome((run.json as { token: string }).token))
  const listed = async (token?: string): Promise<unknown> =>
    (await ask(peer, '/schedules', { headers: token === undefined ? {} : { authorization: `Bearer ${token}` } })).json
  for (const token of [undefined, 'wrong-secret']) {
    const list = await listed(token)
    t.match(list, [{ id: 'yearly', name: 'bill', lastOutcome: 'failed', lastError: { code: 'ERR_HANDLER' } }])
    t.notMatch(JSON.stringify(list), 'Anna')
  }
  t.match(await listed('long-secret'), [{ lastError: { message: /Anna/, data: { customer: 'Anna' } } }])
})

t.test('the schedule list is empty without a queue, or if the engine does not support schedules', async (t) => {
  const peer = await served(t)
  t.strictSame((await ask(peer, '/schedules')).json, [])
  const work = new Dispatcher(peer, { queue: new Queue('manual', new ManualEngine()) })
  t.teardown(() => work.stop({ grace: 0 }))
  t.strictSame((await ask(peer, '/schedules')).json, [])
  t.match(await ask(peer, '/schedules/x', { method: 'POST' }), { status: 400, json: { error: { code: 'ERR_OPTION' } } })
})
