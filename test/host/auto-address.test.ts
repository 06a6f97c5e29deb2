import os from 'node:os'
import t from 'tap'
import { findOwnAddress } from '../../lib/host/auto-address.js'
import { SeedAddresses } from '../../lib/host/seed-addresses.js'
import { type SeedFunction, Telepathine } from '../../lib/index.js'
import { ipFamily } from '../../lib/net/address/address.js'
import type { Engine } from '../../lib/queue/engine.js'
import { Queue } from '../../lib/queue/queue.js'
import { withoutInterfaces } from '../fixtures/machine.js'
import { certificatesOf } from '../fixtures/tls.js'
import { until } from '../fixtures/until.js'
import { World } from '../fixtures/world.js'
import { ask } from '../http/fixtures/ask.js'

/** The addresses of a machine that has a bridge as its first external interface, but routes through the second one. */
const bridged = ['127.0.0.1', '172.17.0.1', '10.0.0.5', 'fe80::1', 'fd00::5']

/** Runs address detection on a fake machine. A DNS lookup of the name `silent` never resolves. */
function search(given: string[] | SeedFunction, { own = bridged, bind = 'auto', listed = [] as string[] } = {}) {
  const world = new World()
  const seeds = new SeedAddresses({})
  seeds.setInitial(given)
  const stop = new AbortController()
  const addressesOf = async (host: string): Promise<string[]> => {
    if (host === 'silent') return new Promise(() => undefined)
    if (listed.length === 0) throw Object.assign(new Error('no address'), { code: 'ENOTFOUND' })
    return listed
  }
  const found = findOwnAddress({
    seeds,
    transport: { addressesOf },
    clock: world.clock,
    bind,
    port: 9_000,
    signal: stop.signal,
    local: {
      all: () => own,
      sourceAddressFor: async ({ host }) =>
        own.findLast((each) => ipFamily(each) === ipFamily(host) && each !== '127.0.0.1'),
    },
  })
  const result = found.catch((error: Error & { code: string }) => `${error.code}: ${error.message}`)
  return { world, seeds, stop, result: async () => (await world.run(31_000), result) }
}

t.test('if interfaces cannot be listed, picks the source address of the route to a seed', async (t) => {
  withoutInterfaces(t)
  const seeds = new SeedAddresses({})
  seeds.setInitial([':9001'])
  const { signal } = new AbortController()
  const deps = { seeds, transport: {}, clock: new World().clock, bind: 'auto', port: 9_000, signal }
  t.equal(await findOwnAddress(deps), '127.0.0.1')
})

t.test('picks a local address that is among the seeds, or else the one that routes to a seed', async (t) => {
  const cases: [string, string, ...Parameters<typeof search>][] = [
    ['listed by a name', '172.17.0.1', ['peers:9000'], { listed: ['10.0.0.9', '172.17.0.1'] }],
    ['listed by a function', '172.17.0.1', () => ['10.0.0.9:9000', '172.17.0.1:9000']],
    ['listed with the own port', '10.0.0.5', ['172.17.0.1:9001', '10.0.0.5:9000']],
    ['not listed yet', '10.0.0.5', ['peers:9000'], { listed: ['10.0.0.9'] }],
    ['a name from a function', 'fd00::5', () => ['peers:9000'], { listed: ['fd00::9'] }],
    ['both families', '10.0.0.5', ['peers:9000'], { listed: ['fd00::5', '10.0.0.5'] }],
    ['IPv6 alone', 'fd00::5', ['10.0.0.9:9000', '[fd00::9]:9000'], { own: ['127.0.0.1', 'fd00::5'] }],
    ['loopback beside others', '10.0.0.5', [':9000', '10.0.0.9:9000']],
    ['loopback alone', '127.0.0.1', [':9001']],
    ['a silent name beside another', '10.0.0.5', ['silent:9000', '10.0.0.9:9000']],
    ['the only address', '10.0.0.5', ['peers:9000'], { own: ['127.0.0.1', '169.254.172.2', '10.0.0.5', 'fe80::1'] }],
    ['bound to one address', 'fd00::5', ['10.0.0.9:9000'], { bind: 'fd00::5' }],
    ['bound to IPv4', '10.0.0.5', ['[fd00::5]:9000', '10.0.0.9:9000'], { bind: '0.0.0.0' }],
  ]
  for (const [name, address, ...given] of cases) t.equal(await search(...given).result(), address, name)
})

t.test("picks the local address used to reach the queue's database if it lists no remote peers", async (t) => {
  const find = (source: string | undefined, listed: string[], more?: Parameters<typeof search>[1]) => {
    const directory = { peers: async () => listed, localAddress: async () => source }
    const queue = new Queue('postgres://database', { directory } as unknown as Engine)
    return search(async () => [...(await queue.peers())], more).result()
  }
  t.equal(await find('172.17.0.1', []), '172.17.0.1')
  t.equal(await find('172.17.0.1', ['127.0.0.1:9000']), '172.17.0.1', 'a peer on the machine of the database')
  t.equal(await find('172.17.0.1', ['10.0.0.9:9000']), '10.0.0.5', 'the route to a listed peer comes first')
  t.equal(await find('127.0.0.1', []), '127.0.0.1')
  t.equal(await find(undefined, [], { own: ['127.0.0.1', '10.0.0.5'] }), '10.0.0.5', 'a Unix socket')
  t.equal(await find('fe80::1%eth0', [], { own: ['fe80::1', '10.0.0.5'] }), '10.0.0.5', 'never a link-local one')
})

t.test("on a machine with several addresses, detection waits until the seed's host name resolves", async (t) => {
  const listed: string[] = []
  const { world, result } = search(['peers:9000'], { listed })
  await world.run(20_000)
  listed.push('fd00::5')
  t.equal(await result(), 'fd00::5')
})

t.test('if no address is found, the error names the cause and the candidate addresses', async (t) => {
  t.equal(
    await search(['peers:9000']).result(),
    'ERR_ADDRESS: option address auto found no address: the lookup of ' +
      'peers failed (ENOTFOUND); check the seeds, or set address to one of 172.17.0.1, 10.0.0.5, fd00::5',
  )
  t.match(await search([]).result(), 'no seed resolves to an address')
  t.match(await search(['silent:9000']).result(), 'no seed resolves to an address')
  t.match(await search(() => Promise.reject(new Error('denied'))).result(), 'the seed function failed: denied')
  t.match(await search(['[fd00::9]:9000'], { own: ['10.0.0.5', 'fe80::1'] }).result(), 'there is no route to fd00::9')
})

t.test('a shutdown aborts address detection', async (t) => {
  const { stop, result } = search(['silent:9000'])
  stop.abort()
  t.match(await result(), /^ERR_STOPPED/)
})

t.test('a peer that listens on all interfaces does not dial its other addresses', async (t) => {
  const { seeds, result } = search(['10.0.0.9:9000', '[fd00::5]:9000'], { bind: '::' })
  t.equal(await result(), 'fd00::5')
  t.ok(seeds.isOwn('10.0.0.5:9000', '[fd00::5]:9000'))
  t.notOk(seeds.isOwn('10.0.0.5:9001', '[fd00::5]:9000'))
})

const network = 'the key of this test'

t.test('address: auto requires the network or tls option', async (t) => {
  t.throws(() => new Telepathine(0, [], { address: 'auto' }), {
    code: 'ERR_OPTION',
    message: /requires network or tls/,
  })
})

t.test('a peer joins under its detected address, with a network key or a certificate', async (t) => {
  for (const options of [{ network }, { tls: certificatesOf('one') }]) {
    const first = await new Telepathine(0, [], options).start().ready()
    const second = new Telepathine(0, async () => [first.name], { ...options, address: 'auto' })
    t.teardown(() => Promise.all([first.stop(), second.stop()]))
    await second.start().joined()
    t.equal(second.address, '127.0.0.1')
    await until(() => first.livePeers().includes(`127.0.0.1:${second.port}`))
  }
})

t.test('a certificate must be valid for the detected address', async (t) => {
  const peer = new Telepathine(0, [':9000'], { address: 'auto', tls: certificatesOf('two') })
  await t.rejects(peer.start().ready(), { code: 'ERR_OPTION', message: /not for 127\.0\.0\.1, which address auto/ })
})

t.test('/readyz returns 503 while a peer returned by the seed function rejects the network key', async (t) => {
  const first = await new Telepathine(0, [], { network: 'the key of another cluster' }).start().ready()
  const second = await new Telepathine(0, () => [first.name], { address: 'auto', network, http: true }).start().ready()
  t.teardown(() => Promise.all([first.stop(), second.stop()]))
  await until(() => second.rejections > 0)
  t.match(await ask(second, '/readyz'), { status: 503, json: { error: { code: 'ERR_DENIED' } } })
})
