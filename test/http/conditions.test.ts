import t from 'tap'
import { ask, served } from './fixtures/ask.js'

t.test('If-Match and If-None-Match prevent writers from overwriting each other', async (t) => {
  const peer = await served(t)
  const put = (json: unknown, headers = {}) => ask(peer, '/state/lock', { method: 'PUT', json, headers })
  const first = await put('first', { 'if-none-match': '*' })
  t.equal(first.status, 204)
  t.match(await put('second', { 'if-none-match': '*' }), { status: 412, json: { error: { code: 'ERR_VALUE' } } })
  t.match(await put('third', { 'if-match': '"other"' }), { status: 412 })
  t.equal(peer.get('lock'), 'first')
  const etag = first.headers.etag ?? ''
  t.match(await ask(peer, '/state/lock'), { status: 200, headers: { etag } })
  t.match(await ask(peer, '/state/lock', { headers: { 'if-none-match': `"x", W/${etag}` } }), { status: 304, text: '' })
  const head = { method: 'HEAD', headers: { 'if-none-match': etag } }
  t.match(await ask(peer, '/state/lock', head), { status: 304 })
  const second = await put('second', { 'if-match': etag })
  t.equal(second.status, 204)
  t.not(second.headers.etag, etag)
  t.match(await ask(peer, '/state/lock', { method: 'DELETE', headers: { 'if-match': etag } }), { status: 412 })
  t.match(await ask(peer, '/state/lock', { method: 'DELETE', headers: { 'if-match': '*' } }), { status: 204 })
  t.match(await put('again', { 'if-match': '*' }), { status: 412 }, 'the key does not exist')
})
