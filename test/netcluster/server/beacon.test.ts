import t from 'tap'
import { BeaconCodec } from '../../../lib/netcluster/server/beacon.js'

const beacon = { cluster: 'blue', port: 9_000, session: 'one' }
const key = 'a key of some length'

t.test('encodes and decodes a discovery beacon when no network key is set', async (t) => {
  t.strictSame(new BeaconCodec(undefined).decode(new BeaconCodec(undefined).encode(beacon)), beacon)
})

t.test('encrypts a beacon with the first network key, and decrypts it with any of the keys', async (t) => {
  const encrypted = new BeaconCodec([key, 'another']).encode(beacon)
  t.strictSame(new BeaconCodec(['another', key]).decode(encrypted), beacon)
  t.strictSame(new BeaconCodec(key).decode(encrypted), beacon)
  t.notMatch(encrypted.toString('latin1'), /blue/)
  t.notSame(new BeaconCodec(key).encode(beacon), encrypted, 'a random nonce')
})

t.test('ignores a beacon with the wrong key, and an unencrypted one if a key is set', async (t) => {
  const encrypted = new BeaconCodec(key).encode(beacon)
  const plain = new BeaconCodec(undefined).encode(beacon)
  t.equal(new BeaconCodec('another').decode(encrypted), undefined)
  t.equal(new BeaconCodec(undefined).decode(encrypted), undefined)
  t.equal(new BeaconCodec(key).decode(plain), undefined)
})

t.test('detects a flipped bit or a truncated beacon', async (t) => {
  const encrypted = new BeaconCodec(key).encode(beacon)
  for (let i = 0; i < encrypted.length; i++) {
    const changed = Buffer.from(encrypted)
    changed[i]! ^= 1
    t.equal(new BeaconCodec(key).decode(changed), undefined)
    t.equal(new BeaconCodec(key).decode(encrypted.subarray(0, i)), undefined)
  }
})

t.test('malformed beacons are ignored', async (t) => {
  const plain = (text: string) => new BeaconCodec(undefined).decode(Buffer.from(`NCB0${text}`))
  const wrong = ['{"cluster":"a","port":0,"session":"b"}', '{"cluster":1,"port":1,"session":"b"}']
  for (const text of ['', '7', 'null', '{}', ...wrong]) {
    t.equal(plain(text), undefined, text)
  }
  t.equal(plain(`{"cluster":"a","port":1,"session":"${'x'.repeat(1_100)}"}`), undefined)
})
