import t from 'tap'
import { HostResolver } from '../../../lib/net/address/host-resolver.js'
import { AddressBook } from '../../../lib/net/address/address-book.js'

t.test("find() keeps the peer's name, but takes the host and port from the address map", async (t) => {
  const addresses = new AddressBook({ '10.0.0.1': 'localhost', '10.0.0.2:1': '[::1]:2' })
  t.strictSame(addresses.find(':9000'), { name: '127.0.0.1:9000', host: '127.0.0.1', port: 9_000, family: 4 })
  t.strictSame(addresses.find('10.0.0.1:7'), { name: '10.0.0.1:7', host: 'localhost', port: 7, family: 0 })
  t.strictSame(addresses.find('10.0.0.2:1'), { name: '10.0.0.2:1', host: '::1', port: 2, family: 6 })
  t.equal(addresses.find('10.0.0.1:7'), addresses.find('10.0.0.1:7'), 'remembered')
})

t.test('find() returns undefined for a malformed address', async (t) => {
  const addresses = new AddressBook({})
  for (const to of ['', ':', ':0', 'nonsense', '1.2.3:4']) t.equal(addresses.find(to), undefined)
})

t.test('names still resolve after the cache overflows', async (t) => {
  const addresses = new AddressBook({})
  for (let i = 1; i <= 10_000; i++) addresses.find(`10.0.0.1:${i}`)
  t.match(addresses.find('10.0.0.1:1'), { port: 1 })
})

t.test('concurrent lookups of a host name get the same result, which is cached', async (t) => {
  const addresses = new AddressBook({})
  const ask = (): Promise<unknown> => new Promise((resolve) => addresses.resolve('localhost', 4, resolve))
  const both = await Promise.all([ask(), ask()])
  t.strictSame(both, ['127.0.0.1', '127.0.0.1'])
  let now: string | undefined
  addresses.resolve('localhost', 4, (host) => (now = host))
  t.equal(now, '127.0.0.1', 'it resolves immediately')
})

t.test('IPv4 addresses are preferred, and unroutable addresses come last', async (t) => {
  const hostAddresses = ['::1', '10.0.0.1', '10.0.0.2'].map((address, i) => ({ address, family: i === 0 ? 6 : 4 }))
  const addresses = new AddressBook({}, new HostResolver((_host, _options, found) => found(null, hostAddresses)))
  const resolve = (family: 4 | 6): string | undefined => {
    let host: string | undefined
    addresses.resolve('peer.example', family, (found) => (host = found))
    return host
  }
  t.equal(resolve(6), '10.0.0.1')
  addresses.avoid('10.0.0.1')
  t.equal(resolve(6), '10.0.0.2')
  addresses.avoid('10.0.0.2')
  t.equal(resolve(6), '::1')
  t.equal(resolve(4), '10.0.0.1', 'an IPv4 socket has no other')
})

t.test('at most 64 callers can wait for one lookup, and an unknown host resolves to undefined', async (t) => {
  const addresses = new AddressBook({})
  let refused = 0
  const ask = (): Promise<unknown> => new Promise((resolve) => addresses.resolve('nowhere.invalid', 4, resolve))
  const found = Array.from({ length: 64 }, ask)
  const count = (host: string | undefined): number => (refused += host === undefined ? 1 : 0)
  for (let i = 0; i < 10; i++) addresses.resolve('nowhere.invalid', 4, count)
  t.equal(refused, 10)
  t.strictSame(new Set(await Promise.all(found)), new Set([undefined]))
})
