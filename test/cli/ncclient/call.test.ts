import t from 'tap'
import { parseCall } from '../../../lib/cli/ncclient/call.js'

t.test('parses a function call with literal arguments', async (t) => {
  t.strictSame(parseCall('showconfig()'), { name: 'showconfig', values: [] })
  t.strictSame(parseCall(' nc.showchannel ( "A" ) ; '), { name: 'showchannel', values: ['A'] })
  t.strictSame(parseCall(`showclient('A', "b")`), { name: 'showclient', values: ['A', 'b'] })
  t.strictSame(parseCall(`reloadconfig('C:\\\\dir\\\\config.json')`).values, ['C:\\dir\\config.json'])
  t.strictSame(parseCall(`emit('a', { b: [1, true, null] })`).values, ['a', { b: [1, true, null] }])
  t.strictSame(parseCall('nc'), { name: 'nc', values: undefined })
})

t.test('rejects any other input and describes the expected syntax', async (t) => {
  for (const line of ['1', 'a.b()', 'a;b', 'a = 1', 'a`b`', '(a)()', 'nc.nc.a()']) {
    t.throws(() => parseCall(line), { message: /must be a function call with literal arguments/ }, line)
  }
  const calls = ['a(b)', 'a(1], [2)', 'a(b())', 'a(1 + 1)', 'a("b)', 'a(,)', 'a(() => 1)', 'a(`x`)', 'a(1), b(2)']
  for (const line of calls) {
    t.throws(() => parseCall(line), { message: /arguments must be literals|must be a function call/ }, line)
  }
})
