import { inspect } from 'node:util'
import t from 'tap'
import { Keyring } from '../../../lib/net/auth/keyring.js'

const secret = 'correct horse battery staple'

t.test('the first key is the primary key, and every key can be looked up by its ID or PSK identity', async (t) => {
  const ring = new Keyring([secret, 'another key of some length'], 'test')
  const other = new Keyring(['another key of some length'], 'test').first
  t.equal(ring.find(ring.first.id), ring.first)
  t.strictSame(ring.find(other.id), other)
  t.strictSame(ring.identified(other.identity), other)
  t.equal(ring.find(other.id ^ 1), undefined)
  t.equal(ring.identified('__proto__'), undefined)
})

t.test('derived keys depend on the network key, cluster name and purpose, but not on the release', async (t) => {
  const rings = [new Keyring([secret], 'test'), new Keyring([secret], 'other'), new Keyring([`${secret}x`], 'test')]
  const derived = rings.flatMap(({ first: { id, datagrams, connections } }) => [
    id,
    ...[datagrams, connections].map((key) => key.export().toString('hex')),
  ])
  t.equal(new Set(derived).size, 9)
  t.equal(derived[1]?.toString().length, 64)
  // The value is pinned because peers on different releases must interoperate.
  t.equal(new Keyring([secret], 'test').first.identity, pinnedIdentity)
})

t.test('network keys that differ only in surrounding quotes or a trailing newline are compatible', async (t) => {
  const ringOf = (key: string): Keyring => new Keyring([key], 'test')
  const forms = [secret, `${secret}\n`, `${secret}\r`, `${secret}\r\n`, `"${secret}"`, `'${secret}'`, `"${secret}"\r`]
  const ids = new Set(forms.map((form) => ringOf(form).first.id))
  t.equal(ids.size, 1, 'all of them encrypt with the trimmed key')
  t.equal(ringOf(secret).find(ringOf(`${secret}x`).first.id), undefined)
  const short = 'fifteen letters'
  t.equal(ringOf(`"${short}"`).find(ringOf(short).first.id), undefined, 'removing quotes must not make a key too short')
})

t.test('replace() removes the previous keys', async (t) => {
  const ring = new Keyring([secret], 'test')
  const { id } = ring.first
  ring.replace(['another key of some length'])
  t.equal(ring.find(id), undefined)
  t.not(ring.first.id, id)
})

t.test('inspecting a key does not reveal the secret', async (t) => {
  const shown = inspect(new Keyring([secret], 'test').first, { depth: 9, showHidden: true })
  t.match(shown, /SecretKeyObject/)
  t.notMatch(shown, /correct|\d{20}/)
})

const pinnedIdentity = 'cf7cbc47'
