import type { LookupAddress } from 'node:dns'
import { isIPv4, type LookupFunction } from 'node:net'
import t from 'tap'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { shuffledLookup, type LookupAll, HostResolver } from '../../../lib/net/address/host-resolver.js'

const hosts = ['10.0.0.1', '10.0.0.2', '::1']
const addresses = hosts.map((address) => ({ address, family: isIPv4(address) ? 4 : 6 }))
const peers = new HostResolver((_host, _options, found) => found(null, addresses))

type Answer = Parameters<Parameters<LookupFunction>[2]>

/** Looks up a host name the way a connection attempt does. */
function find(
  names: HostResolver,
  options: { all?: boolean; family?: number } = {},
  unit?: () => number,
): Promise<Answer> {
  return new Promise((resolve) => shuffledLookup(unit, names)('peers', options, (...answer) => resolve(answer)))
}

t.test("shuffles a host's addresses so that each one is sometimes first", async (t) => {
  const random = seededRandom(1)
  const first = new Map<string, number>()
  for (let i = 0; i < 300; i++) {
    const [error, all] = await find(peers, { all: true }, () => random.unit())
    t.notOk(error)
    const found = (all as LookupAddress[]).map(({ address }) => address)
    t.strictSame([...found].sort(), hosts, 'all of them, regardless of the order')
    first.set(found[0] ?? '', (first.get(found[0] ?? '') ?? 0) + 1)
  }
  for (const host of hosts) t.ok((first.get(host) ?? 0) > 60, `${host}: ${first.get(host)}`)
})

t.test('a single-address lookup returns a random address of the requested family', async (t) => {
  const random = seededRandom(1)
  const found = new Set<unknown>()
  for (let i = 0; i < 50; i++) {
    const [, address, family] = await find(peers, { family: 4 }, () => random.unit())
    t.equal(family, 4)
    found.add(address)
  }
  t.strictSame([...found].sort(), hosts.slice(0, 2))
  t.match(await find(peers, { family: 6 }), [null, '::1', 6])
})

t.test('a failed lookup and a host without addresses both return errors', async (t) => {
  const error = Object.assign(new Error('no'), { code: 'EAI_AGAIN' })
  t.match(await find(new HostResolver((_host, _options, found) => found(error, []))), [{ code: 'EAI_AGAIN' }])
  t.match(await find(new HostResolver((_host, _options, found) => found(null, []))), [{ code: 'ENOTFOUND' }])
})

t.test('uses the system resolver by default', async (t) => {
  const found = await new Promise((resolve) => shuffledLookup()('localhost', {}, (_error, address) => resolve(address)))
  t.match(found, /^(127\.0\.0\.1|::1)$/)
})

/** Creates a resolver with a fake clock and fake DNS. Each lookup stays pending until the test calls `answer()`. */
function slowSystem() {
  let now = 0
  const asked: string[] = []
  const open: Parameters<LookupAll>[2][] = []
  const names = new HostResolver(
    (host, _options, found) => {
      asked.push(host)
      open.push(found)
    },
    () => now,
  )
  const failure = Object.assign(new Error('timeout'), { code: 'EAI_AGAIN' })
  const answer = (found?: LookupAddress[]): void => open.shift()?.(found ? null : failure, found ?? [])
  return { names, asked, answer, at: (ms: number) => void (now = ms) }
}

t.test('runs one lookup per host at a time, and backs off after each failure', async (t) => {
  const { names, asked, answer, at } = slowSystem()
  let answers = 0
  const ask = (): void => names.find('dead.example', 0, Infinity, () => answers++)
  for (let i = 0; i < 100; i++) ask()
  t.equal(asked.length, 1)
  answer()
  t.equal(answers, 100)
  const begun: number[] = []
  for (let ms = 0; ms < 9_000; ms += 100) {
    at(ms)
    ask()
    if (asked.length > begun.length + 1) {
      begun.push(ms)
      answer()
    }
  }
  t.strictSame(begun, [600, 1_700, 3_300, 4_900, 6_500, 8_100])
})

t.test('after a slow lookup fails, the retry waits just as long, and retries run one at a time', async (t) => {
  const { names, asked, answer, at } = slowSystem()
  const ask = (host: string): void => names.find(host, 0, Infinity, () => undefined)
  for (const host of ['a', 'b']) ask(host)
  at(10_000)
  for (let i = 0; i < 2; i++) answer()
  at(19_999)
  for (const host of ['a', 'b', 'c']) ask(host)
  t.strictSame(asked.splice(0), ['a', 'b', 'c'], 'c is new')
  answer([])
  at(20_001)
  for (const host of ['a', 'b', 'a']) ask(host)
  t.strictSame(asked.splice(0), ['a'])
  answer(addresses)
  ask('b')
  t.strictSame(asked.splice(0), ['b'])
})

t.test("a cached result is used only if it is within the caller's maximum age", async (t) => {
  const { names, asked, answer, at } = slowSystem()
  let found: unknown
  const ask = (maxAgeMs: number): void => names.find('a', maxAgeMs, Infinity, (_error, all) => (found = all))
  ask(0)
  answer(addresses)
  at(5_000)
  found = undefined
  ask(10_000)
  t.equal(found, addresses, 'it resolves immediately')
  ask(1_000)
  t.equal(asked.length, 2)
})
