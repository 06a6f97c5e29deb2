import t from 'tap'
import { ask, served } from '../fixtures/ask.js'

t.test('GET /live/value reads any key of any owner, and requires read access', async (t) => {
  const a = await served(t, { http: { token: 'long-secret' } })
  a.set('..', 1)
  a.map('a/b').set('.', [2])
  a.set('bytes', Buffer.alloc(1))
  a.counter('c').add(3)
  const read = (peer: string, key: string, headers: Record<string, string> = { authorization: 'Bearer long-secret' }) =>
    ask(a, `/live/value?${new URLSearchParams({ peer, key }).toString()}`, { headers })
  t.match(await read(a.name, '..'), { json: { text: '1', type: 'number', expiresAt: null } })
  t.match(await read('map a/b', '.'), { json: { type: 'array', by: a.name } })
  t.match(await read(a.name, 'bytes'), { json: { type: 'Buffer', format: 'text' } })
  t.match(await read('counters', 'c'), { json: { text: '3' } })
  for (const peer of [a.name, 'map other', 'presence x', 'counters', 'nobody', '']) {
    for (const key of ['missing', '']) t.match(await read(peer, key), { status: 404 }, `${peer} ${key}`)
  }
  t.match(await read(a.name, '..', {}), { status: 401 })
})
