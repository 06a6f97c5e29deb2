import { join } from 'node:path'
import t from 'tap'
import { bundle } from '../fixtures/bundle.js'
import type { Script } from '../fixtures/script.js'
import { Hosts } from './fixtures/hosts.js'
import type { Report } from './fixtures/resident.js'

/** Resolves to true when the peer prints a new report that satisfies the predicate, or to false if it exits first. */
function reports(peer: Script, isSo: (report: Report) => boolean): Promise<boolean> {
  const from = peer.lines.length
  return peer.prints((lines) => lines.slice(from).some((line) => isSo(JSON.parse(line) as Report)))
}

function sees(peer: Script, count: number): Promise<boolean> {
  return reports(peer, ({ live }) => live.length === count)
}

t.test('peers on separate machines handle network failures', async (t) => {
  const hosts = Hosts.open(t, 4)
  if (typeof hosts === 'string') {
    t.pass('skipped', { skip: `LEFT OUT: ${hosts}` })
    return
  }
  const program = await bundle('test/cluster/fixtures/resident.ts', join(t.testdir(), 'resident.mjs'))
  const start = (host: number, ...seeds: string[]): Script => hosts.run(host, program, hosts.nameOf(host), ...seeds)
  const seed = `${hosts.nameOf(1)}:9000`
  // While a DNS lookup hangs, a peer starts a cluster only if it has reached another of its seeds.
  const a = start(1, 'silent.example:9000', seed, `${hosts.nameOf(2)}:9000`)
  const b = start(2, seed)

  await t.test('peers discover each other by host name over IPv6', async (t) => {
    for (const peer of [a, b]) t.ok(await sees(peer, 1), `they know each other ${peer.stderr}`)
  })

  const why = hosts.startFirewall()
  const skip = why !== undefined && `LEFT OUT: no firewall is available (nft: ${why})`

  await t.test('peers replace their connections after a firewall loses its connection state', { skip }, async (t) => {
    hosts.block('meta l4proto tcp')
    for (const peer of [a, b]) peer.child.stdin?.write('\n')
    for (const peer of [a, b]) t.ok(await reports(peer, ({ lagSeconds }) => lagSeconds > 1), 'the lag shows it')
    // From now on, the firewall allows new connections but drops the segments of existing ones.
    hosts.startFirewall()
    for (const kind of ['value', 'event', 'answer']) {
      for (const peer of [a, b]) t.ok(await reports(peer, ({ arrived }) => arrived.includes(kind)), `${kind} arrived`)
    }
    for (const peer of [a, b]) t.ok(await reports(peer, ({ lagSeconds }) => lagSeconds === 0), 'the lag is over')
  })

  await t.test('a peer reports that its seed is unreachable over TCP, and joins once it is up', { skip }, async (t) => {
    hosts.block(...hosts.tcpOf(3))
    const c = start(3, seed)
    const isBlocked = ({ ready }: Report): boolean => ready.startsWith('503 ') && ready.includes('TCP does not get')
    t.ok(await reports(c, isBlocked), `/readyz says why ${c.lines.at(-1)}`)
    hosts.block()
    t.ok(await reports(c, ({ live, ready }) => live.length === 2 && ready.startsWith('200 ')), 'it joins')
  })

  await t.test('a peer joins despite 20% packet loss', { skip }, async (t) => {
    hosts.block('numgen random mod 5 == 0')
    const d = start(4, seed)
    for (const peer of [a, b, d]) t.ok(await sees(peer, 3), 'they know each other')
    hosts.block()
  })

  await t.test('peers detect a disconnected host, and reconnect when its link is restored', async (t) => {
    const others = (JSON.parse(a.lines.at(-1)!) as Report).live.length
    hosts.plug(2, false)
    t.ok(await sees(b, 0), 'the peer that is cut off is alone')
    t.ok(await sees(a, others - 1), 'the others miss it')
    hosts.plug(2, true)
    for (const peer of [a, b]) t.ok(await sees(peer, others), 'they know each other again')
  })

  await t.test('a peer can resolve other host names while the DNS lookup of a seed hangs', async (t) => {
    const before = (JSON.parse(a.lines.at(-1)!) as Report).lookups
    t.ok(await reports(a, ({ lookups }) => lookups > before + 1))
  })
})
