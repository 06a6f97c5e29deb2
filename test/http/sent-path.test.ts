import t from 'tap'
import { ask, served } from './fixtures/ask.js'

t.test('a request is rejected if a proxy has changed a name in the path that the client says it sent', async (t) => {
  const a = await served(t)
  const put = async (sent: string, path: string): Promise<number> =>
    (await ask(a, path, { method: 'PUT', json: 1, headers: { 'telepathine-sent-path': sent } })).status
  t.equal(await put('/state/a%2F%2Fb', '/state/a/b'), 400)
  t.equal(await put('/state/x%2F..%2Fb', '/state/b'), 400)
  t.equal(await put('/maps/a%2Fb/c', '/maps/a/b/c'), 400)
  t.equal(await put('/state/%', '/state/b'), 400)
  t.strictSame([a.get('a/b'), a.get('b'), a.map('a').size], [undefined, undefined, 0])
  t.equal(await put('/state/a%2Fb%3A', '/state/a/b:'), 204, 'a different encoding of the same name is accepted')
})
