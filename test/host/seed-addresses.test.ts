import t from 'tap'
import { SeedAddresses } from '../../lib/host/seed-addresses.js'

t.test('seeds are normalized and deduplicated', async (t) => {
  const seeds = new SeedAddresses({})
  t.equal(seeds.add(':9000'), '127.0.0.1:9000')
  t.equal(seeds.add('[0:0::1]:9000'), '[::1]:9000')
  seeds.add('127.0.0.1:9000')
  seeds.add('Localhost:9001')
  t.strictSame(seeds.allExceptOwn('127.0.0.1:1'), ['127.0.0.1:9000', '[::1]:9000', 'localhost:9001'])
})

t.test('a peer is not its own seed, under any name', async (t) => {
  const seeds = new SeedAddresses({ '203.0.113.1': '10.0.0.1' })
  for (const seed of ['127.0.0.1:9000', 'localhost:9000', '203.0.113.1:9000', ':9001']) seeds.add(seed)
  t.strictSame(seeds.allExceptOwn('127.0.0.1:9000'), ['203.0.113.1:9000', '127.0.0.1:9001'])
  t.strictSame(seeds.allExceptOwn('10.0.0.1:9000'), ['127.0.0.1:9000', 'localhost:9000', '127.0.0.1:9001'])
})

t.test('a malformed address is rejected, and the error quotes it', async (t) => {
  for (const seed of ['', ':', '127.0.0.1:', '127.0.0.1', 'a b:1', ':0', ':65536', '::1:9000', 7, null, undefined]) {
    t.throws(() => new SeedAddresses({}).add(seed), { code: 'ERR_ADDRESS' }, String(seed))
  }
  t.throws(() => new SeedAddresses({}).add('127.0.0.1:'), { message: /"127\.0\.0\.1:"/ })
})
