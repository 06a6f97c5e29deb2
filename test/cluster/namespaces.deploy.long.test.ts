/**
 * Runs the program from docs/machines.md on simulated machines, with one DNS name as the seed and no configured
 * address.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { formatAddress } from '../../lib/net/address/address.js'
import { bundle } from '../fixtures/bundle.js'
import { readPage } from '../fixtures/markdown.js'
import { type Script, projectRoot } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'
import { Hosts } from './fixtures/hosts.js'
import type { Order, Outcome } from './fixtures/platform.js'

const service = 'my-app.internal'
const env = { SEEDS: `${service}:9000`, NETWORK_KEY: 'the key of this test', HTTP_TOKEN: 'token-of-the-tests' }

const folder = t.testdir()
const code = readPage('docs/machines.md').blocks.find((block) => block.code.startsWith('// server.js'))?.code ?? ''
// Remove the logger, because the test expects an empty stderr and a logger would report stalls on a busy machine.
const quiet = code.replace('logger: console,', '')
writeFileSync(
  join(folder, 'server.js'),
  quiet.replace("'telepathine'", JSON.stringify(join(projectRoot, 'lib/index.ts'))),
)
const server = await bundle(join(folder, 'server.js'), join(folder, 'server.mjs'))
const platformProgram = await bundle('test/cluster/fixtures/platform.ts', join(folder, 'platform.mjs'))

/**
 * Creates `count` hosts whose first network interface is an unconnected bridge, and one more host that acts as the
 * hosting platform (DNS server and HTTP client). Skips the test and returns undefined if network namespaces are
 * unavailable.
 */
async function deployment(t: Test, count: number, family: 4 | 6) {
  const nameServerHost = count + 1
  const hosts = Hosts.open(t, nameServerHost, { family, hasBridge: true, nameServerHost })
  if (typeof hosts === 'string') return void t.pass('skipped', { skip: `LEFT OUT: ${hosts}` })
  await hosts.linked()
  const platform = hosts.run(nameServerHost, platformProgram, hosts.addressOf(nameServerHost), service)
  let orders = 0
  const order = async (given: Order): Promise<Outcome> => {
    const index = orders++
    platform.child.stdin?.write(`${JSON.stringify(given)}\n`)
    await platform.prints((lines) => lines.length > index && platform.stdout.endsWith('\n'))
    return JSON.parse(platform.lines[index] ?? platform.stderr) as Outcome
  }
  const nameOf = (host: number): string => formatAddress(hosts.addressOf(host), 9_000)
  const headers = { authorization: `Bearer ${env.HTTP_TOKEN}`, 'content-type': 'application/json' }
  const ask = (host: number, path: string, init: RequestInit = {}): Promise<Outcome> =>
    order({ url: `http://${nameOf(host)}${path}`, init: { headers, ...init } })
  const peersOf = async (host: number, state: string): Promise<string[]> => {
    const { status, body } = await ask(host, '/peers')
    const peers = status === 200 ? (JSON.parse(body) as { name: string; state: string }[]) : []
    return peers
      .filter((peer) => peer.state === state)
      .map(({ name }) => name)
      .sort()
  }
  const list = (numbers: readonly number[]) => order({ list: numbers.map((host) => hosts.addressOf(host)) })
  await list([])
  return {
    hosts,
    platform,
    nameOf,
    ask,
    peersOf,
    list,
    start: (host: number): Script => hosts.runWith(env, host, server),
    answers: (host: number, path: string, status: number): Promise<void> =>
      until(async () => (await ask(host, path)).status === status),
    /** Waits until each of the given hosts sees exactly the given hosts as alive. */
    async unite(numbers: readonly number[]): Promise<void> {
      const names = numbers.map(nameOf).sort().join()
      for (const host of numbers) await until(async () => (await peersOf(host, 'alive')).join() === names)
    },
  }
}

t.test('eight IPv6-only processes start concurrently and survive a rolling deploy', async (t) => {
  const cluster = await deployment(t, 16, 6)
  if (cluster === undefined) return
  const old = [1, 2, 3, 4, 5, 6, 7, 8]
  let listed = old
  await cluster.list(listed)
  const processes = new Map(old.map((host) => [host, cluster.start(host)]))
  await t.resolves(cluster.unite(old), 'they form one cluster')
  t.equal((await cluster.ask(1, '/peers', { headers: {} })).status, 401, 'clients need the token')
  for (const host of old) {
    const written = await cluster.ask(host, `/maps/deploy/from-${host}`, { method: 'PUT', body: String(host) })
    t.equal(written.status, 204)
    // Add the new process to DNS only once it is ready.
    processes.set(host + 8, cluster.start(host + 8))
    await cluster.answers(host + 8, '/readyz', 200)
    listed = [...listed.slice(1), host + 8]
    await cluster.list(listed)
    processes.get(host)?.child.kill('SIGTERM')
    await t.resolves(cluster.answers(host, '/readyz', 503), `process ${host} drains`)
  }
  for (const host of old) t.equal(await processes.get(host)?.ended, 0, `process ${host} has exited`)
  await t.resolves(cluster.unite(listed), 'the new processes are one cluster')
  t.strictSame(await cluster.peersOf(9, 'left'), old.map(cluster.nameOf).sort(), 'the old ones have left')
  for (const host of old) {
    t.match(JSON.parse((await cluster.ask(16, `/maps/deploy/from-${host}`)).body), { value: host })
  }
  t.strictSame([...processes.values()].map(({ stderr }) => stderr).filter(Boolean), [], 'no process has complained')
})

t.test("IPv4-only processes wait to start until the seed's DNS name resolves to one of their addresses", async (t) => {
  const cluster = await deployment(t, 2, 4)
  if (cluster === undefined) return
  const probe = join(folder, 'interfaces.mjs')
  writeFileSync(probe, "console.log(Object.keys((await import('node:os')).networkInterfaces()).join())")
  const interfaces = cluster.hosts.run(1, probe)
  await interfaces.ended
  t.strictSame(interfaces.lines, ['lo,docker0,eth0'], 'the bridge comes first')
  const [first, second] = [cluster.start(1), cluster.start(2)]
  const queriesOf = (host: number): number =>
    cluster.platform.stderr.split(`from ${cluster.hosts.addressOf(host)}.`).length - 1
  await until(() => queriesOf(1) > 2 && queriesOf(2) > 2)
  t.strictSame([...first.lines, ...second.lines], [], 'they do not guess')
  await cluster.list([1])
  await t.resolves(cluster.unite([1, 2]), 'they form one cluster')
})
