import t from 'tap'
import {
  parseAppName,
  integerInRange,
  parseJSONOrString,
  parsePeerAddress,
  parseAddressWithPath,
} from '../../../lib/cli/common/arguments.js'

t.test('parses the address of a peer', async (t) => {
  t.strictSame(parsePeerAddress(':1111'), { name: '127.0.0.1:1111', host: '127.0.0.1', port: 1_111 })
  t.strictSame(parsePeerAddress('[::1]:80'), { name: '[::1]:80', host: '::1', port: 80 })
  t.strictSame(parsePeerAddress('db.example:80'), { name: 'db.example:80', host: 'db.example', port: 80 })
  for (const text of ['', ':', '1111', 'a:b', '::1:80', 'a:70000', 'http://a:1']) {
    t.throws(() => parsePeerAddress(text), { code: 'commander.invalidArgument' }, text)
  }
})

t.test("parses an address with a path prefix for the peer's HTTP routes", async (t) => {
  const address = { name: '127.0.0.1:1111', host: '127.0.0.1', port: 1_111 }
  t.strictSame(parseAddressWithPath(':1111'), address)
  t.strictSame(parseAddressWithPath(':1111/'), address)
  t.strictSame(parseAddressWithPath(':1111/my/cluster/'), { ...address, path: '/my/cluster' })
  t.throws(() => parseAddressWithPath('http://a:1'), { code: 'commander.invalidArgument' })
})

t.test('derives an app name from its directory and worker file', async (t) => {
  const names = ['apps/wordcount/counter', 'wordcount/counter', './apps/wordcount/counter.js', '/a/wordcount/counter']
  for (const text of names) t.equal(parseAppName(text), 'wordcount/counter', text)
  for (const text of ['counter', '', '/', 'apps/../counter', 'a/b c', 'a/.hidden']) {
    t.throws(() => parseAppName(text), { code: 'commander.invalidArgument' }, text)
  }
})

t.test('parseJSONOrString() parses valid JSON, and returns any other string unchanged', async (t) => {
  t.strictSame(parseJSONOrString('{"a":[1]}'), { a: [1] })
  t.equal(parseJSONOrString("{'the quick brown fox...'}"), "{'the quick brown fox...'}")
  t.equal(parseJSONOrString('12'), 12)
})

t.test('parseJSONOrString() rejects an integer that would be rounded, wherever it is', async (t) => {
  const id = '1234567890123456789'
  for (const text of [id, `-${id}`, `{"a\\\\":[1,{"id":${id}}]}`, `["\\"", ${id}]`]) {
    t.throws(
      () => parseJSONOrString(text),
      { code: 'ERR_VALUE', message: /1234567890123456789 would be rounded/ },
      text,
    )
  }
  for (const text of [`"${id}"`, `{"${id}":"\\"${id}"}`, '9007199254740992', `0.${id}`, `${id}.5`, '1e300']) {
    t.strictSame(parseJSONOrString(text), JSON.parse(text), text)
  }
  t.equal(parseJSONOrString(`order ${id}`), `order ${id}`)
})

t.test('integerInRange() rejects non-integers and values outside the range', async (t) => {
  t.equal(integerInRange(1, 10)('10'), 10)
  for (const text of ['0', '11', '-1', '1.5', '', 'x', '1e1']) t.throws(() => integerInRange(1, 10)(text), text)
})
