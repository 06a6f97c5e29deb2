import t from 'tap'
import { ask, served } from './fixtures/ask.js'

t.test('a peer without an app host says so on every route that requires one', async (t) => {
  const a = await served(t)
  for (const line of [
    'PUT /apps/a/b',
    'DELETE /apps/a/b',
    'GET /apps/a/b',
    'GET /apps/a',
    'GET /apps',
    'POST /deploy',
  ]) {
    const [method = '', path = ''] = line.split(' ')
    t.match(await ask(a, path, { method }), { status: 404, text: 'this peer does not host apps: use one that' }, line)
  }
  t.match(await ask(a, '/application'), { status: 404, text: 'there is no route' })
})
