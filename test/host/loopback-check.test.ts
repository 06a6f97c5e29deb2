import t, { type Test } from 'tap'
import type { SeedFunction, Telepathine, TelepathineOptions } from '../../lib/index.js'
import { SocketTransport } from '../../lib/net/sockets.js'
import { withAddresses, withoutInterfaces } from '../fixtures/machine.js'
import { MemoryTransport, World } from '../fixtures/world.js'

const rejection = {
  code: 'ERR_ADDRESS',
  message: /^the seed 10\.0\.0\.1:9000 is on another machine, .* at 127\.0\.0\.1: set address to .* or to 'auto', and/,
}

/** Creates a peer on the machine 10.0.0.2, whose messages stay in memory. `dns` maps hostnames to addresses. */
function create(t: Test, seeds: string[] | SeedFunction, options: TelepathineOptions = {}) {
  withAddresses(t, '10.0.0.2')
  const world = new World()
  const dns = new Map([
    ['remote', ['10.0.0.1']],
    ['local', ['10.0.0.2']],
  ])
  const transport = Object.assign(new MemoryTransport(world), {
    isLocalHost: (host: string) => new SocketTransport().isLocalHost(host),
    addressesOf: async (host: string) => dns.get(host) ?? Promise.reject(new Error('DNS is down')),
  })
  const errors: Error[] = []
  const peer: Telepathine = world.peer(9001, seeds, { transport, ...options })
  return { world, dns, errors, peer: peer.on('error', (error) => errors.push(error)) }
}

t.test('a peer on loopback fails to start if a seed is on another machine', async (t) => {
  const { world, peer } = create(t, [':9000', '10.0.0.1:9000'])
  await t.rejects(world.settle(peer.start().ready()), rejection)
})

const discovered: [string, string[] | SeedFunction][] = [
  ['a hostname', ['remote:9000']],
  ['a seed function', () => ['10.0.0.1:9000']],
  ['a hostname from a seed function', () => ['unknown:9000', 'remote:9000']],
]
for (const [source, seeds] of discovered) {
  t.test(`a joining peer on loopback stops if ${source} leads to another machine`, async (t) => {
    const { world, peer, errors } = create(t, seeds)
    await t.rejects(world.settle(peer.start().joined()), rejection)
    await world.run(10_000)
    t.match([errors.length, errors[0]], [1, rejection])
    t.throws(() => peer.set('k', 1), { code: 'ERR_STOPPED' })
  })
}

t.test('the peer also stops if DNS starts responding long after its start', async (t) => {
  const { world, dns, peer } = create(t, ['late:9000'])
  const joined = t.rejects(peer.start().joined(), rejection)
  await world.run(30_000)
  dns.set('late', ['10.0.0.1'])
  await world.run(10_000)
  await joined
})

t.test('a complete peer keeps running, and emits one error, if a seed appears on another machine', async (t) => {
  const seeds: string[] = []
  const { world, peer, errors } = create(t, () => seeds)
  await world.settle(peer.start().joined())
  seeds.push('10.0.0.1:9000')
  await world.run(30_000)
  t.match([peer.isComplete, errors.length, errors[0]], [true, 1, rejection])
})

t.test('addPeer() rejects a seed on another machine, and does not keep it', async (t) => {
  const { world, peer } = create(t, [])
  t.throws(() => peer.addPeer('10.0.0.1:9000'), rejection)
  await world.settle(peer.start().joined())
  t.throws(() => peer.addPeer('10.0.0.1:9000'), rejection)
  t.ok(peer.isComplete)
})

t.test("with address 'auto', addPeer() accepts such a seed before the address is known", async (t) => {
  const { peer } = create(t, [], { address: 'auto', network: 'a key for all peers', transport: undefined })
  t.ok(peer.addPeer('10.0.0.1:9000'))
})

const accepted: [string, string[] | SeedFunction, TelepathineOptions?][] = [
  ['is on loopback, like a tunnel', [':9000', 'localhost:9002', '[::1]:9003']],
  ["is one of this machine's addresses", ['10.0.0.2:9000', '0.0.0.0:9000']],
  ["resolves to one of this machine's addresses", () => ['local:9000']],
  [
    'is mapped to loopback',
    ['10.0.0.1:9000', 'remote:9000'],
    { addressMap: { '10.0.0.1': '127.0.0.1', remote: '::1' } },
  ],
  ['is mapped from loopback', [':9000', ':9002'], { addressMap: { ':9000': '10.0.0.1:9000', ':9002': 'remote:9000' } }],
  ['is remote, and the peer has an address', () => ['10.0.0.1:9000', 'remote:9000'], { address: '10.0.0.2' }],
]
for (const [what, seeds, options] of accepted) {
  t.test(`a seed is accepted if it ${what}`, async (t) => {
    const { world, peer, errors } = create(t, seeds, options)
    await world.settle(peer.start().ready())
    await world.run(6_000)
    t.strictSame(errors, [])
  })
}

t.test("any address is treated as local if the machine's addresses can't be listed", async (t) => {
  withoutInterfaces(t)
  t.ok(new SocketTransport().isLocalHost('10.0.0.1'))
})
