import t from 'tap'
import { viewValue } from '../../../lib/http/live/value-view.js'
import { ask, served } from '../fixtures/ask.js'

t.test('a value is formatted as JSON only if that loses nothing', async (t) => {
  const cases: readonly (readonly [value: unknown, type: string, format: string, text: string | RegExp])[] = [
    ['12345', 'string', 'json', /^"12345"$/],
    [{ a: [1, null] }, 'object', 'json', '"a": ['],
    [null, 'null', 'json', 'null'],
    [NaN, 'number', 'inspect', 'NaN'],
    [-0, 'number', 'inspect', '-0'],
    [12n, 'bigint', 'inspect', '12n'],
    [undefined, 'undefined', 'inspect', 'undefined'],
    [[{ a: undefined }], 'array', 'inspect', 'a: undefined'],
    [{ at: new Date(0) }, 'object', 'inspect', 'at: 1970-01-01T00:00:00.000Z'],
    [Buffer.from('hi'), 'Buffer', 'inspect', '<Buffer 68 69>'],
    [new Map([[1, 2]]), 'Map', 'inspect', '1 => 2'],
    [{ constructor: 1 }, 'object', 'json', '"constructor": 1'],
  ]
  for (const [value, type, format, text] of cases) t.match(viewValue(value), { type, format, text })
  const { format, text } = viewValue('x'.repeat(2e6))
  t.strictSame([format, text.length], ['truncated', 1_000_001])
})

t.test('GET /live/value reads any key of any owner, and requires read access', async (t) => {
  const a = await served(t, { http: { token: 'long-secret' } })
  a.set('..', 1)
  a.map('a/b').set('.', [2])
  a.counter('c').add(3)
  const read = (peer: string, key: string, headers: Record<string, string> = { authorization: 'Bearer long-secret' }) =>
    ask(a, `/live/value?${new URLSearchParams({ peer, key }).toString()}`, { headers })
  t.match(await read(a.name, '..'), { json: { text: '1', type: 'number', expiresAt: null } })
  t.match(await read('map a/b', '.'), { json: { type: 'array', by: a.name } })
  t.match(await read('counters', 'c'), { json: { text: '3' } })
  for (const peer of [a.name, 'map other', 'presence x', 'counters', 'nobody', '']) {
    for (const key of ['missing', '']) t.match(await read(peer, key), { status: 404 }, `${peer} ${key}`)
  }
  t.match(await read(a.name, '..', {}), { status: 401 })
})
