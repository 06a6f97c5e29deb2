import t from 'tap'
import { getIdentity, isPeerName, maxNameBytes } from '../../lib/gossip/identity.js'
import { nameOf } from './fixtures/members.js'

t.test('each pair of name and incarnation has its own 48-bit id', async (t) => {
  const ids = new Set<number>()
  for (let i = 0; i < 200; i++) {
    for (const incarnation of [1, 2, 2 ** 32, 2 ** 32 + 1, 1_800_000_000_000])
      ids.add(getIdentity(nameOf(i), incarnation).id)
  }
  t.equal(ids.size, 1_000)
  for (const id of ids) if (!Number.isSafeInteger(id) || id < 0 || id >= 2 ** 48) t.fail(String(id))
})

t.test("a peer's ring positions depend only on its name", async (t) => {
  const [a, b] = [getIdentity(nameOf(1), 1), getIdentity(nameOf(1), 2)]
  t.same(a.positions, b.positions)
  t.not(a.positions[0], a.positions[1])
})

t.test('the two hash rings order peers differently', async (t) => {
  const order = (ring: 0 | 1): string[] =>
    Array.from({ length: 20 }, (_, i) => getIdentity(nameOf(i), 1))
      .sort((a, b) => a.positions[ring] - b.positions[ring])
      .map(({ name }) => name)
  t.not(order(0).join(), order(1).join())
})

t.test('isPeerName() accepts host:port addresses', async (t) => {
  for (const name of [
    '127.0.0.1:9000',
    'localhost:1',
    'peer-7.example.com:65535',
    '[::1]:9000',
    '[fe80::1%eth0]:80'.replace('eth0', 'a0'),
  ]) {
    t.ok(isPeerName(name), name)
  }
})

t.test('isPeerName() rejects malformed addresses', async (t) => {
  const long = `${'a'.repeat(maxNameBytes)}:1`
  for (const name of [
    '',
    ':',
    ':9000',
    '127.0.0.1',
    '127.0.0.1:',
    '127.0.0.1:123456',
    'a b:1',
    'a/b:1',
    '::1:9000',
    '[x]:1',
    'a..b:1',
    '1.2.3:1',
    '127.0.0.256:1',
    '127.0.0.1:65536',
    '127.0.0.1:01',
    '[:::]:1',
    '[1:2:3]:1',
    'a:1\n',
    'a\u0000\n:1',
    long,
    `${'a.'.repeat(127)}a:1`,
  ]) {
    t.notOk(isPeerName(name), JSON.stringify(name))
  }
})
