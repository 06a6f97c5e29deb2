/** Tests gray failures between network namespaces, where links deliver some packets and drop others. */
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { formatAddress } from '../../lib/net/address/address.js'
import { bundle } from '../fixtures/bundle.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { type Script, scriptFile } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'
import { Hosts, type Layout } from './fixtures/hosts.js'
import type { Round } from './fixtures/keyed-caller.js'

t.setTimeout(fileTimeoutMs)

const folder = t.testdir()
const keyedCaller = await bundle('test/cluster/fixtures/keyed-caller.ts', join(folder, 'keyed-caller.mjs'))
const quietWriter = await bundle('test/cluster/fixtures/quiet-writer.ts', join(folder, 'quiet-writer.mjs'))

/**
 * Creates hosts with a firewall between them. Skips the test and returns undefined if this machine doesn't support
 * network namespaces or nftables.
 */
function behindFirewall(t: Test, count: number, layout: Layout = {}): Hosts | undefined {
  const hosts = Hosts.open(t, count, layout)
  if (typeof hosts === 'string') return void t.pass('skipped', { skip: `LEFT OUT: ${hosts}` })
  const why = hosts.startFirewall()
  if (why === undefined) return hosts
  return void t.pass('skipped', { skip: `LEFT OUT: no firewall is available (nft: ${why})` })
}

function nameOf(hosts: Hosts, host: number): string {
  return formatAddress(hosts.addressOf(host), 9_000)
}

/** Waits for the worker to report a new round of calls that satisfies the predicate. */
async function nextRound(worker: Script, isSo: (round: Round) => boolean): Promise<Round> {
  const from = worker.lines.length
  const find = (): Round | undefined => roundsOf(worker, from).find(isSo)
  if (!(await worker.prints(() => find() !== undefined))) throw new Error(`the worker has ended: ${worker.stderr}`)
  return find()!
}

function roundsOf(worker: Script, from: number): Round[] {
  return worker.lines.slice(from).map((line) => JSON.parse(line) as Round)
}

t.test('a worker that can send but not receive is declared dead once, and rejoins when it recovers', async (t) => {
  const hosts = behindFirewall(t, 4)
  if (hosts === undefined) return
  const start = (host: number): Script => hosts.run(host, keyedCaller, hosts.addressOf(host), nameOf(hosts, 1))
  const [healthy, deaf] = [[1, 2, 3].map(start), start(4)]
  const [healthyNames, deafName] = [[1, 2, 3].map((host) => nameOf(hosts, host)), nameOf(hosts, 4)]
  const answeredBy = (names: string[]) => (round: Round) => round.outcomes.join() === names.join()
  const untilAllAnswer = (): Promise<Round[]> =>
    Promise.all([...healthy, deaf].map((worker) => nextRound(worker, answeredBy([...healthyNames, deafName]))))
  // Skip the first three membership changes, which are the other workers joining.
  const changesOf = ({ changes }: Round): string[] => changes.slice(3)
  await untilAllAnswer()

  // Let IPv6 neighbor discovery through. Without it, the host would soon stop sending too.
  hosts.block(`ip6 daddr ${hosts.addressOf(4)} meta l4proto { tcp, udp }`)
  await Promise.all(
    healthy.map(async (worker) => {
      await nextRound(worker, ({ changes }) => changes.includes(`stop ${deafName}`))
      const { received } = await nextRound(worker, answeredBy(healthyNames))
      const from = worker.lines.length
      // Wait for 20 more messages from the unreachable worker, each of which could wrongly revive it.
      const last = await nextRound(worker, (round) => round.received[deafName]! >= received[deafName]! + 20)
      t.strictSame(changesOf(last), [`stop ${deafName}`], 'a healthy worker drops only the deaf one, once')
      const outcomes = new Set(roundsOf(worker, from).flatMap((round) => round.outcomes))
      t.strictSame([...outcomes], healthyNames, 'the healthy workers respond to all keyed calls')
    }),
  )

  hosts.block()
  for (const round of (await untilAllAnswer()).slice(0, healthy.length)) {
    t.strictSame(changesOf(round), [`stop ${deafName}`, `start ${deafName}`], 'the worker returns, and gets keys again')
  }
})

/**
 * All payload sizes from 1,050 to 1,449 bytes. The list starts with a size whose packet would exceed the MTU, because
 * the first write is the least likely to be batched with other traffic.
 */
const sizes = Array.from({ length: 400 }, (_, i) => 1_050 + ((170 + i) % 400))
const writes = sizes.flatMap((bytes) => [`value ${bytes}`, `event ${bytes}`])

const smallLinks = [
  { about: 'IPv4', family: 4, key: [], fragment: 'ip frag-off & 0x3fff != 0' },
  {
    about: 'IPv6 and a network key',
    family: 6,
    key: ['a key for all hosts'],
    fragment: 'ether type ip6 exthdr frag exists',
  },
] as const

for (const { about, family, key, fragment } of smallLinks) {
  t.test(`values and events cross a link with an MTU of 1,280 without IP fragmentation, with ${about}`, async (t) => {
    const hosts = behindFirewall(t, 3, { family, mtu: 1_280 })
    if (hosts === undefined) return
    hosts.block(fragment)
    const start = (host: number): Script =>
      hosts.run(host, quietWriter, hosts.addressOf(host), nameOf(hosts, 1), ...key)
    const [writer, readers] = [start(1), [2, 3].map(start)]
    for (const peer of [writer, ...readers])
      t.ok(await peer.prints((lines) => lines.includes('quiet')), 'a peer becomes idle')

    for (const write of writes) {
      writer.child.stdin?.write(`${write}\n`)
      // Wait for each write. Otherwise, a stuck write could be batched with the next one and become large enough to go
      // over TCP.
      for (const reader of readers) await reader.prints((lines) => lines.includes(write))
    }
    for (const reader of readers) t.strictSame(reader.lines.slice(1), writes, `each write arrives ${reader.stderr}`)
    t.equal(hosts.blockedPackets(), 0, 'no peer has sent a fragment')

    const oneByteTooMany = 1_281 - (family === 4 ? 28 : 48)
    const control = `import { createSocket } from 'node:dgram'
      createSocket('udp${family}').send(Buffer.alloc(${oneByteTooMany}), 9, '${hosts.addressOf(2)}')`
    hosts.run(1, await scriptFile(t, control))
    await t.resolves(
      until(() => hosts.blockedPackets() > 0),
      'the firewall counts the fragments of a packet of 1,281 bytes',
    )
  })
}
