import t from 'tap'
import { ask, served } from '../fixtures/ask.js'

t.test('a write with ?peer= is rejected by every other peer', async (t) => {
  const a = await served(t)
  a.set('k', 1)
  for (const question of [{ method: 'PUT', json: 2 }, { method: 'DELETE' }]) {
    const before = a.get('k')
    t.match(await ask(a, '/state/k?peer=127.0.0.1:1', question), {
      status: 409,
      json: { error: { code: 'ERR_ADDRESS' } },
    })
    t.equal(a.get('k'), before)
    t.match(await ask(a, `/state/k?peer=${a.name}`, question), { status: 204 })
    t.equal(a.get('k'), question.json)
  }
})
