import { createServer } from 'node:http'
import t from 'tap'
import { Telepathine, type TelepathineOptions } from '../../lib/index.js'
import { Servent } from '../../lib/servent/index.js'
import { certificatesOf } from '../fixtures/tls.js'

const network = 'a-network-key-of-some-length'
const openPort = { code: 'ERR_OPTION', message: /requires a network key, got .*npx telepathine keygen.*insecure/ }
const reachable: readonly TelepathineOptions[] = [
  { address: '192.0.2.1' },
  { address: '2001:db8::1' },
  { address: 'peer.example' },
  { address: '127.example' },
  { bind: '0.0.0.0' },
  { address: 'localhost', bind: '::' },
]

t.test('a port that other machines can reach requires a key, certificates or insecure', async (t) => {
  const unrelated = { cluster: 'shop', http: { token: 'a-long-access-token', private: true } }
  for (const options of reachable) {
    const name = JSON.stringify(options)
    for (const more of [{}, { network: undefined }, { insecure: false }, unrelated])
      t.throws(() => new Telepathine(0, [], { ...options, ...more }), openPort, name)
    for (const more of [{ network }, { insecure: true }, { network, insecure: true }])
      t.doesNotThrow(() => new Telepathine(0, [], { ...options, ...more }), name)
  }
  t.doesNotThrow(() => new Telepathine(0, [], { bind: '0.0.0.0', tls: certificatesOf('one') }))
})

t.test('a port on loopback requires no key', async (t) => {
  for (const address of ['127.0.0.2', 'LOCALHOST', '::1', '::ffff:127.0.0.1'])
    t.doesNotThrow(() => new Telepathine(0, [], { address }), address)
  t.doesNotThrow(() => new Telepathine(0, [], { address: '192.0.2.1', bind: '127.0.0.1' }))
})

t.test('insecure must be a boolean, and relaxes neither a shared server nor a detected address', async (t) => {
  t.throws(() => new Telepathine(0, [], { insecure: 'false' as never }), /option insecure must be true or false/)
  for (const options of [{ address: 'auto' }, { bind: '0.0.0.0', server: createServer() }])
    t.throws(() => new Telepathine(0, [], { ...options, insecure: true }), { code: 'ERR_OPTION', message: /keygen/ })
})

t.test('a servent that was denied a reachable port can still listen on loopback', async (t) => {
  t.throws(() => new Servent({ address: '192.0.2.1' }), openPort)
  const servent = new Servent()
  t.teardown(() => servent.close())
  t.throws(() => servent.listen(0, '192.0.2.1'), openPort)
  await new Promise<void>((resolve) => servent.listen(0, resolve))
  t.ok(servent.listening)
})
