/**
 * Tests a cluster in which each peer's inbound and outbound traffic passes through its own HAProxy, as in a service
 * mesh.
 */
import { once } from 'node:events'
import t from 'tap'
import { Telepathine } from '../../lib/index.js'
import { Dispatcher } from '../../lib/work/index.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { runProxy, skipIfMissing } from '../fixtures/proxy.js'
import { freePorts, Script, scriptFile, entryPointUrl } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'

t.setTimeout(fileTimeoutMs)

const count = 5
const indexes = Array.from({ length: count }, (_, i) => i)

const needs = process.platform === 'darwin' ? { skip: 'LEFT OUT: macOS has no 127.0.0.2' } : skipIfMissing('haproxy')

await t.test('peers behind sidecar proxies detect failures correctly', needs, async (t) => {
  const base = await freePorts(count * (count + 1))
  const nameOf = (i: number) => `127.0.0.1:${base + i}`
  const exitOf = (from: number, to: number) => `127.0.0.1:${base + count * (from + 1) + to}`
  const othersOf = (i: number) => indexes.filter((other) => other !== i)
  const optionsOf = (i: number) => ({
    bind: '127.0.0.2',
    udp: false,
    network: 'a key for this test',
    addressMap: Object.fromEntries(othersOf(i).map((to) => [nameOf(to), exitOf(i, to)])),
  })
  const runSidecar = (i: number) => {
    const route = (from: string, to: string) => `listen ${from}\n bind ${from}\n server peer ${to}`
    const routes = [
      ...othersOf(i).map((to) => route(exitOf(i, to), nameOf(to))),
      route(nameOf(i), `127.0.0.2:${base + i}`),
    ]
    const defaults = 'defaults\n mode tcp\n retries 0\n timeout connect 5s\n timeout client 5m\n timeout server 5m'
    return runProxy(t, 'haproxy', `${[defaults, ...routes].join('\n')}\n`, base + i)
  }
  const sidecars = await Promise.all(indexes.map(runSidecar))

  // Peers 0 to 2 stay healthy, peer 3 loses its sidecar, and peer 4 is a worker in a child process.
  const peers: Telepathine[] = []
  t.teardown(() => Promise.all(peers.map((peer) => peer.stop())))
  for (const i of [0, 1, 2, 3]) {
    const peer = new Telepathine(base + i, i === 0 ? [] : [nameOf(0)], optionsOf(i))
    peers.push(await peer.start().joined())
  }
  const work = peers.map((peer) => new Dispatcher(peer))
  for (const each of work.slice(0, 3)) each.serve('ping', () => 'pong')
  const file = await scriptFile(
    t,
    `import { Telepathine } from '${entryPointUrl('telepathine')}'
    import { Dispatcher } from '${entryPointUrl('telepathine/work')}'
    const peer = new Telepathine(${base + 4}, ['${nameOf(0)}'], ${JSON.stringify(optionsOf(4))})
    const wait = () => new Promise((resolve) => process.stdin.once('data', () => resolve('done')))
    new Dispatcher(peer).serve('render', () => (console.log('begun'), wait()))
    peer.start()`,
  )
  const worker = new Script(t, file)
  const isWhole = () => peers.every((peer) => peer.livePeers().length === count - 1)
  await until(isWhole)
  const beginCall = async () => {
    const begun = worker.lines.length + 1
    await work[0]!.waitFor('render')
    const outcome = work[0]!.request('render', null, { timeout: 60_000 }).catch((error) => error.code)
    await until(() => worker.lines.length === begun)
    return { outcome }
  }

  await t.test("restarting one peer's sidecar does not cause any other peer to be declared dead", async (t) => {
    const dropped: string[] = []
    const note = (name: string) => name !== nameOf(3) && dropped.push(name)
    for (const peer of peers.slice(0, 3)) peer.on('peer:stop', note)
    const { outcome } = await beginCall()
    for (let round = 0; round < 3; round++) {
      await work[3]!.gather('ping').result()
      sidecars[3]!.kill('SIGKILL')
      await once(sidecars[3]!, 'exit')
      await until(() => peers[3]!.livePeers().length === 0)
      sidecars[3] = await runSidecar(3)
      // If any of these calls fails, `until` rejects and the test fails.
      await until(() => work[1]!.request('ping', null, { target: nameOf(2) }).then(isWhole))
    }
    worker.child.stdin!.write('\n')
    t.equal(await outcome, 'done')
    t.strictSame(dropped, [])
    for (const peer of peers) peer.off('peer:stop', note)
  })

  await t.test('a call to a paused worker completes once the worker resumes', async (t) => {
    const { outcome } = await beginCall()
    worker.child.kill('SIGSTOP')
    await until(() => peers.every((peer) => !peer.livePeers().includes(nameOf(4))))
    worker.child.stdin!.write('\n')
    worker.child.kill('SIGCONT')
    t.equal(await outcome, 'done')
    await until(isWhole)
  })

  await t.test('a call to a killed worker fails with ERR_PEER_LOST before its timeout', async (t) => {
    const { outcome } = await beginCall()
    const killedAt = performance.now()
    worker.child.kill('SIGKILL')
    t.equal(await outcome, 'ERR_PEER_LOST')
    t.comment(`lost after ${Math.round(performance.now() - killedAt)} ms`)
  })
})
