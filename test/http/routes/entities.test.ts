import t from 'tap'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import { ask } from '../fixtures/ask.js'
import { queued } from '../fixtures/queued.js'

t.test('stored entity states can be listed, read and deleted, but only by authenticated clients', async (t) => {
  const { peer, work } = await queued(t, { http: { token: 'long-secret' } })
  const notes = new Entities(
    work,
    defineEntity('note', { methods: { set: (note, text: unknown) => void (note.state = text as never) } }),
  )
  const keys = ['a/b?', '..']
  await Promise.all(keys.map((key) => notes.get(key).set({ key })))
  const use = (path: string, method = 'GET') =>
    ask(peer, `/entities/${path}`, { method, headers: { authorization: 'Bearer long-secret' } })
  for (const [path, method] of [
    ['', 'GET'],
    ['/x', 'GET'],
    ['/x', 'DELETE'],
  ] as const) {
    t.match(await ask(peer, `/entities/note${path}`, { method }), { status: 401 })
  }

  const first = (await use('note?limit=1')).json as { keys: string[]; next: string }
  t.strictSame((await use(`note?from=${first.next}`)).json, { keys: keys.filter((key) => key !== first.keys[0]) })
  t.strictSame((await use('note/a%2Fb%3F')).json, { state: { key: 'a/b?' }, version: 1, isKept: false })
  t.match(await use('note/a/b%3F', 'DELETE'), { status: 204 })
  for (const method of ['GET', 'DELETE'])
    t.match(await use('note/a/b%3F', method), { status: 404, json: { error: { code: 'ERR_KEY' } } })
  t.match(await use('notes'), { status: 404, json: { error: { message: /no live peer hosts .* notes/ } } })
  for (const path of ['note?limit=0', 'note?from=*', 'no%20te', `note/${'x'.repeat(513)}`])
    t.match(await use(path), { status: 400 })
})
