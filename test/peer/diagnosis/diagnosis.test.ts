import t from 'tap'
import { deferred } from '../../../lib/common/async/wait.js'
import { Queue } from '../../../lib/queue/queue.js'
import type { SeedFunction, TelepathineOptions } from '../../../lib/index.js'
import type { DescriptorShortage, LinkProgress, OpenOptions, TransportHandlers } from '../../../lib/net/transport.js'
import { Diagnosis } from '../../../lib/peer/diagnosis/diagnosis.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { TelepathineError } from '../../../lib/common/errors.js'
import { Simulation } from '../../../simulation/index.js'
import { MemoryTransport, World } from '../../fixtures/world.js'
import { until } from '../../fixtures/until.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { Logged } from '../fixtures/logged.js'

async function simulated(peers: number, options: TelepathineOptions = {}, loss = 0) {
  const log = new Logged()
  const sim = new Simulation({ peers, loss, options: { logger: log, ...options } })
  await sim.run(2_000)
  const peer = (index: number) => sim.peers[index] as (typeof sim.peers)[number]
  /** Returns the kinds of problems that the peer at index `of` has, as seen by the peer at index `from`. */
  const kinds = (from: number, of: number) =>
    getPeerPort(peer(from))
      .getInstance(Diagnosis)
      ?.problemsOf(peer(of).name)
      .map(({ kind }) => kind)
  return { log, sim, peer, kinds }
}

/** An in-memory transport with injectable faults. */
class FaultyTransport extends MemoryTransport {
  handlers: TransportHandlers | undefined
  /** Addresses that datagrams and new connections can't reach. */
  readonly hidden = new Set<string>()
  addresses: readonly string[] | undefined
  /** Maximum frame size, in bytes. Larger frames are dropped. */
  maxFrameBytes = Infinity
  progress: LinkProgress = 'none'
  shortage: DescriptorShortage | undefined

  descriptorShortage(): DescriptorShortage | undefined {
    return this.shortage
  }

  progressOf(): LinkProgress {
    return this.progress
  }

  isOwnAddress(address: string): boolean {
    return address === 'self.internal:9000'
  }

  override sendFrame(to: string, parts: readonly Uint8Array[]): number {
    return Buffer.concat(parts).length > this.maxFrameBytes ? 0 : super.sendFrame(to, parts)
  }

  override open(options: OpenOptions, handlers: TransportHandlers): Promise<{ host: string; port: number }> {
    this.handlers = handlers
    return super.open(options, handlers)
  }

  override sendDatagram(to: string, parts: readonly Uint8Array[]): void {
    if (!this.hidden.has(to)) super.sendDatagram(to, parts)
  }

  async reaches(name: string): Promise<boolean> {
    return !this.hidden.has(name)
  }

  async addressesOf(): Promise<readonly string[]> {
    if (this.addresses === undefined) throw Object.assign(new Error('ENOTFOUND'), { code: 'ENOTFOUND' })
    return this.addresses
  }
}

function member(
  world: World,
  port: number,
  seeds: readonly string[] | SeedFunction = [],
  options: TelepathineOptions = {},
) {
  const [log, transport] = [new Logged(), new FaultyTransport(world)]
  return { log, transport, peer: world.peer(port, seeds, { logger: log, transport, ...options }).start() }
}

t.test('startup, 5% packet loss, a rolling deploy and shutdown log no warnings', async (t) => {
  const { log, sim, peer } = await simulated(6, {}, 0.05)
  await sim.run(30_000)
  for (let i = 0; i < 6; i++) {
    if (i % 2 === 0) await peer(i).stop()
    sim.crash(i, { silent: i === 3 })
    await sim.run(3_000)
    sim.restart(i)
    await sim.run(3_000)
  }
  for (let i = 0; i < 5; i++) await peer(i).stop()
  await sim.run(30_000)
  t.strictSame([log.warnings, log.infos], [[], []])
  t.match([log.foundings.length, ...log.foundings], [1, /has founded a cluster: no peer holds an earlier state/])
})

t.test('a peer reports unresponsive seeds until one of them responds', async (t) => {
  const world = new World()
  const { log } = member(world, 9_001, [':9000'])
  const unknown = member(world, 9_002, ['app.internal:9000'])
  const single = member(world, 9_003, ['app.internal:9003'])
  const empty = member(world, 9_004, () => [])
  single.transport.addresses = ['127.0.0.1']
  await world.run(20_000)
  t.match(log.warnings, [
    /no seed is responding, so this peer is alone: 127.0.0.1:9000 \(nothing is listening there\); check/,
  ])
  t.match(unknown.log.warnings, [/app.internal:9000 \(DNS returned no address for the name\)/])
  t.match(empty.log.warnings, [/the seed function returned no addresses, so this peer is alone; make it return/])
  t.strictSame(single.log.warnings, [], 'a name that lists only this peer is a cluster of one')
  t.strictSame(log.foundings, [], 'it is not a seed, so it waits for a minute')
  await world.run(42_000)
  t.match(log.foundings, [/has founded a cluster: no response from 127.0.0.1:9000, which it will keep retrying/])
  member(world, 9_000)
  await world.run(6_000)
  t.match([log.warnings.length, log.infos], [1, [/resolved .* no seed is responding/]])
  await world.stop()
})

t.test('a seed reports that DNS fails for the other seeds', async (t) => {
  const world = new World()
  const { log, transport } = member(world, 9_001, [':9001', 'app.internal:9000'])
  transport.addressesOf = () => Promise.reject(new Error('getaddrinfo EAI_AGAIN'))
  await world.run(20_000)
  t.match(log.warnings, [/app.internal:9000 \(the DNS lookup failed: getaddrinfo EAI_AGAIN\)/])
  t.strictSame(log.foundings, [])
  await world.stop()
})

t.test('the warning names a seed as it was configured, and mentions DNS only if the lookup failed', async (t) => {
  const world = new World()
  const local = member(world, 9_001, ['localhost:9000'])
  const named = member(world, 9_002, ['app.internal:9000', 'typo.internal:9000'])
  named.transport.addressesOf = async (host?: string) => (host === 'app.internal' ? ['127.0.0.1'] : [])
  await world.run(20_000)
  t.match(local.log.warnings, [/alone: localhost:9000 \(nothing is listening there\);/])
  t.match(named.log.warnings, [/alone: app.internal:9000 at 127.0.0.1:9000 \(nothing .*, typo.internal:9000 \(DNS/])
  await world.stop()
})

t.test('a simulated peer emits no process warning about its seeds', async (t) => {
  const world = new World()
  // With HTTP enabled, the peer checks for problems even without a logger.
  const peer = world.peer(9_001, [':9000'], { http: true }).start()
  const hasProblem = () => world.run(1_000).then(() => getPeerPort(peer).problems.counts.seeds > 0)
  t.strictSame(await captureWarnings(() => until(hasProblem)), [])
  await world.stop()
})

t.test('a peer whose only seed is itself logs no warnings, even when it stops after a write', async (t) => {
  for (const seeds of [[':9000'], () => [':9000'], () => ['self.internal:9000']]) {
    const world = new World()
    const { log, peer } = member(world, 9_000, seeds)
    await world.run(20_000)
    peer.map('m').set('key', 1)
    await world.stop()
    t.strictSame(log.warnings, [])
  }
})

t.test('a failing seed function is reported, unless the peer is shutting down', async (t) => {
  const world = new World()
  let isClosed = false
  const seeds = (own: string) => async () => (isClosed ? Promise.reject(new Error('closed')) : [own])
  const [running, stopping] = [member(world, 9_000, seeds(':9000')), member(world, 9_001, seeds(':9001'))]
  running.peer.on('error', () => undefined)
  await world.run(2_000)
  isClosed = true
  void stopping.peer.stop({ drainMS: 20_000 })
  await world.run(22_000)
  t.match(running.log.warnings, [/the seed function fails or hangs, .*; see the error event/])
  t.strictSame(stopping.log.warnings, [])
  await world.stop()
})

t.test('a peer warns if its seed function uses queue.peers() but the result lacks its own address', async (t) => {
  for (const listed of [[], ['127.0.0.1:9000']]) {
    const world = new World()
    const queue = new Queue('postgres:', { directory: { peers: async () => listed } } as never)
    const { log } = member(world, 9_000, async () => (await queue.peers()).filter((name) => !name.endsWith(':9000')))
    await captureWarnings(() => world.run(45_000))
    t.equal(log.warnings.length, 1 - listed.length)
    for (const line of log.warnings) t.match(line, /not listed in queue.peers\(\).*; create new Dispatcher/)
    await world.stop()
  }
})

t.test('a peer warns if queue.peers() keeps listing its address twice, but not if it is temporary', async (t) => {
  for (const [listedMs, warnings] of [
    [10_000, 0],
    [Infinity, 1],
  ] as const) {
    const world = new World()
    const until = world.clock.now() + listedMs
    const peers = async () => ['127.0.0.1:9000', ...(world.clock.now() <= until ? ['127.0.0.1:9000'] : [])]
    const queue = new Queue('postgres:', { directory: { peers } } as never)
    t.strictSame(await queue.peers(), ['127.0.0.1:9000'])
    const { log } = member(world, 9_000, () => queue.peers())
    const printed = await captureWarnings(() => world.run(45_000))
    t.same([log.warnings.length, printed.length], [warnings, warnings])
    for (const line of log.warnings)
      t.match(line, /lists another live process as 127.0.0.1:9000.*; give each peer an address/)
    await world.stop()
  }
})

t.test('a peer does not warn that queue.peers() omits it if all queries after the first one hang', async (t) => {
  const world = new World()
  let calls = 0
  const peers = async () => (++calls === 1 ? [] : new Promise(() => undefined))
  const queue = new Queue('postgres:', { directory: { peers } } as never)
  const { log } = member(world, 9_000, () => queue.peers())
  await world.run(20_000)
  t.strictSame(log.warnings, [])
  await world.stop()
})

t.test('blocked UDP is not reported if the other peer is also unresponsive over TCP', async (t) => {
  const world = new World()
  const options = { phi: { acceptablePauseMS: 60_000 } }
  const [a, b] = [member(world, 9_000, [], options), member(world, 9_001, [':9000'], options)]
  await world.run(2_000)
  b.transport.hidden.add(a.peer.name)
  b.transport.maxFrameBytes = 0
  a.transport.handlers?.unanswered?.(b.peer.name, 2_000)
  await world.run(35_000)
  t.strictSame(a.log.warnings, [])
  b.transport.hidden.clear()
  b.transport.maxFrameBytes = Infinity
  await world.stop()
})

t.test('a peer warns if blocked TCP delays keys or map entries, and recovers once they arrive', async (t) => {
  for (const isShared of [false, true]) {
    const { log, sim, peer, kinds } = await simulated(2)
    sim.network.set({ streams: false })
    const target = isShared ? peer(0).map('m') : peer(0)
    target.set('large', new Uint8Array(5_000))
    await sim.run(30_000)
    t.match(log.warnings, [/heartbeats from .* arrive, but state .*; check that firewalls allow TCP .* MTU/])
    t.strictSame(kinds(0, 1), ['tcp'])
    sim.network.set({ streams: true })
    await sim.run(40_000)
    t.strictSame(kinds(0, 1), [])
  }
})

t.test('a long transfer causes no warning as long as it makes progress', async (t) => {
  const world = new World()
  const [a, b] = [member(world, 9_000), member(world, 9_001, [':9000'])]
  await world.run(2_000)
  a.transport.maxFrameBytes = 1_400
  b.transport.progress = 'receiving'
  a.peer.set('large', new Uint8Array(5_000))
  await world.run(30_000)
  t.strictSame(b.log.warnings, [])
  b.transport.progress = 'none'
  await world.run(20_000)
  t.match(b.log.warnings, [/heartbeats from 127.0.0.1:9000 arrive, but state/])
  a.transport.maxFrameBytes = Infinity
  await world.stop()
})

t.test("a peer does not blame the network for delayed keys if the writer's process is paused", async (t) => {
  const { log, sim, peer } = await simulated(2, { phi: { acceptablePauseMS: 60_000 } })
  sim.network.set({ streams: false })
  peer(0).set('large', new Uint8Array(5_000))
  await sim.run(3_000)
  sim.pause(0, 40_000)
  await sim.run(35_000)
  t.strictSame(log.warnings, [])
})

t.test('the warning about missed events gives the cause: a stall, maxEventBytes, or probable expiry', async (t) => {
  const linesOf = async (isPaused: boolean, count: number, durationMS: number): Promise<string[]> => {
    const { log, sim, peer } = await simulated(2, { maxEventBytes: 65_536 })
    if (isPaused) sim.pause(1, 10_000)
    else sim.network.set({ streams: false, datagrams: false })
    await sim.run(6_000)
    for (let i = 0; i < count; i++) {
      peer(0).say('event', new Uint8Array(10_000), durationMS)
      await sim.run(100)
    }
    await sim.run(2_000)
    sim.network.set({ streams: true, datagrams: true })
    await sim.run(10_000)
    return log.warnings.filter((line) => /events from|dropped events/.test(line))
  }
  t.match(await linesOf(true, 1, 1_000), [/expired during a pause of this process; .* longer durationMS$/])
  t.match(await linesOf(true, 12, 60_000), [/dropped events .* raise its maxEventBytes/])
  t.match(await linesOf(false, 1, 1_000), [/expired before they arrived here, unless a burst/])
})

t.test('a peer reports blocked UDP, and other peers see the problem appear and clear', async (t) => {
  const { log, sim, peer, kinds } = await simulated(3)
  const block = (isBlocked: boolean): void => {
    for (const from of [0, 1]) sim.network.link(from, 2, { datagrams: !isBlocked })
  }
  block(true)
  await sim.run(35_000)
  t.equal(log.warnings.length, 1)
  t.match(
    log.warnings[0],
    new RegExp(`^telepathine ${peer(2).name}: UDP is blocked: .*; open the peers' ports .* udp: false`),
  )
  t.strictSame(kinds(0, 2), ['udp'])
  block(false)
  await sim.run(40_000)
  t.strictSame([kinds(0, 2), log.infos.length > 0], [[], true])
})

t.test("if a peer's address is unreachable, both peers warn about the address, not blocked UDP", async (t) => {
  const world = new World()
  const a = member(world, 9_000)
  const b = member(world, 9_001, [':9000'])
  a.transport.hidden.add(b.peer.name)
  await world.run(30_000)
  t.match(a.log.warnings, [/the peer 127.0.0.1:9001 is alive, but this peer cannot connect to that address; correct/])
  t.match(b.log.warnings, [
    /127.0.0.1:9000 cannot reach this peer at its address 127.0.0.1:9001; set the address option/,
  ])
  t.equal(a.log.warnings.length + b.log.warnings.length, 2)
  await world.stop()
})

t.test('running out of file descriptors is not misreported as a wrong network key or address', async (t) => {
  const world = new World()
  const [a, b] = [member(world, 9_000), member(world, 9_001, [':9000'])]
  await world.run(2_000)
  a.transport.shortage = 'EMFILE'
  a.transport.reaches = async () => false
  for (let i = 0; i < 30; i++) {
    a.transport.handlers?.linkDown(b.peer.name, 'unreachable')
    b.transport.handlers?.rejected(a.peer.name, 'closes the connection', 'security:closed')
    await world.run(1_000)
  }
  t.match([a.log.warnings.length, a.log.warnings], [1, [/run out of file descriptors \(EMFILE\).*ulimit -n/]])
  t.strictSame(b.log.warnings, [])

  a.transport.shortage = undefined
  await world.run(30_000)
  t.match(a.log.infos.at(-1), /resolved .*EMFILE/)
  t.match(a.log.warnings[1], /cannot connect to that address/, 'an address that still fails is then reported')
  await world.stop()
})

t.test('an isolated peer that is out of file descriptors reports that instead of unresponsive seeds', async (t) => {
  const world = new World()
  const { log, transport } = member(world, 9_000, [':9001'])
  transport.shortage = 'ENFILE'
  await world.run(30_000)
  t.match([log.warnings.length, log.warnings], [1, [/this machine has run out of file descriptors \(ENFILE\)/]])
  await world.stop()
})

t.test('a peer that advertises a loopback address to another machine is told to set the address option', async (t) => {
  const world = new World()
  const a = member(world, 9_000, [], { address: '10.0.0.1', cluster: 'c' })
  const b = member(world, 9_000, ['10.0.0.1:9000'], { cluster: 'c' })
  a.transport.hidden.add(b.peer.name)
  a.transport.reaches = async () => true
  await world.run(30_000)
  t.match([b.log.warnings.length, b.log.warnings], [1, [/set the address option to one that other machines can reach/]])
  await world.stop()
})

t.test('blocked UDP is still reported while datagrams arrive in only one direction', async (t) => {
  const world = new World()
  const [a, b] = [member(world, 9_000), member(world, 9_001, [':9000'])]
  for (const { transport } of [a, b]) {
    transport.hidden.add(a.peer.name).add(b.peer.name)
    transport.reaches = async () => true
  }
  await world.run(20_000)
  b.transport.hidden.clear()
  await world.run(30_000)
  t.match([a.log.warnings.length, a.log.warnings, a.log.infos.length], [1, [/UDP is blocked/], 0])
  await world.stop()
})

t.test('a peer warns if it repeatedly rejects the same host, but not after just two rejections', async (t) => {
  const world = new World()
  const { log, transport } = member(world, 9_000)
  await world.run(10)
  for (const [reason, cause, line] of [
    [
      'no network key in common',
      'security',
      /a peer at 10.0.0.7 has another key, or none .*; give all peers the same net/,
    ],
    ['in cluster "a", not "b"', 'cluster', /belongs to another cluster \(in cluster "a", not "b"\); give/],
    ['replayed, or clocks differ: 90 s', 'security:clock', /has clock skew .*; synchronize the clocks/],
    ['responds over UDP, but TCP does not get through', 'blocked', /cannot be reached over TCP/],
    ['has the same name as this peer, 127.0.0.1:9000', 'security:name', /uses the same address as this peer/],
  ] as const) {
    for (let i = 0; i < 6; i++) {
      transport.handlers?.rejected(`10.0.0.7:${50_000 + i}`, reason, cause)
      if (i === 1) t.strictSame(log.warnings, [])
      await world.run(1_000)
    }
    t.match([log.warnings.length, log.warnings.pop()], [1, line])
  }
  await world.stop()
})

t.test('datagrams delayed by a local stall cause a stall warning, not a clock skew rejection', async (t) => {
  const world = new World()
  const { log, transport, peer } = member(world, 9_000)
  const reasons: string[] = []
  peer.on('peer:rejected', ({ reason }) => reasons.push(reason))
  const readOldDatagram = () =>
    transport.handlers?.rejected('10.0.0.7:9000', 'replayed, or clocks differ: 35 s', 'security:clock')
  await world.run(1_500)
  world.now += 35_000
  readOldDatagram()
  await world.run(100)
  readOldDatagram()
  t.match(log.warnings, [/this process stood still for about 35 s; look for synchronous code/])
  t.strictSame(reasons, [])
  await world.run(5_000)
  readOldDatagram()
  t.equal(reasons.length, 1, 'later ones count again')
  await peer.stop()
  await world.settle(peer.start().ready())
  t.strictSame(getPeerPort(peer).problems.active, [], 'a new incarnation has no old problems')
  await world.stop()
})

t.test('a peer logs when its state nears a size limit, reaches the limit, and shrinks again', async (t) => {
  const world = new World()
  const { log, peer } = member(world, 9_000, [], { maxStateBytes: 100_000, maxSharedBytes: 100_000 })
  peer.set('a', new Uint8Array(85_000))
  await world.run(12_000)
  peer.set('b', new Uint8Array(14_000))
  peer.map('m').set('a', new Uint8Array(99_000))
  await world.run(12_000)
  t.match(log.warnings, [
    /the limit maxStateBytes is near: 85\d+ of 100000; delete keys/,
    /maxStateBytes is reached/,
    /maxSharedBytes is reached/,
  ])
  t.strictSame([log.warnings.length, log.infos], [3, []])
  peer.delete('a')
  await world.run(12_000)
  t.equal(log.infos.length, 2)
  await world.stop()
})

t.test('a peer warns only once about a failing push handler, and not about exceeding maxPending', async (t) => {
  const { log, sim, peer, kinds } = await simulated(2)
  const [worker, caller] = [new Dispatcher(peer(0)), new Dispatcher(peer(1), { maxPending: 2 })]
  worker.serve('mail', () => Promise.reject(new Error('no such address')))
  await sim.run(1_000)
  void caller.request('mail').catch(() => undefined)
  await sim.run(1_000)
  t.strictSame(log.warnings, [], 'the caller of a request gets the error')
  for (let i = 0; i < 3; i++) void caller.push('mail').catch(() => undefined)
  await sim.run(2_000)
  t.match(
    [log.warnings.length, log.warnings],
    [
      2,
      [
        /stack of a failed push of "mail": Error: no such address at /,
        /the handler of "mail" threw for a push from .*: no such address; a push is not/,
      ],
    ],
  )
  t.strictSame(kinds(1, 0), ['push'])
  for (const reader of [0, 1]) {
    const published = getPeerPort(peer(reader)).getInstance(Diagnosis)?.problemsOf(peer(0).name)
    t.notMatch(JSON.stringify(published), /no such address/, 'only the log has the text of the error')
  }
})

t.test('an idle peer logs when its queue fails or hangs, and when the queue recovers', async (t) => {
  const world = new World()
  const { log, peer } = member(world, 9_000)
  const queue = await openQueue('memory:')
  const work = new Dispatcher(peer, { queue })
  const { engine } = queue.forPeer(getPeerPort(peer))
  t.teardown(() => queue.close())
  await world.run(12_000)
  t.strictSame(log.warnings, [])
  engine.outcome = () => Promise.reject(new TelepathineError('ERR_QUEUE', 'the server is gone'))
  await world.run(12_000)
  t.match(log.warnings, [/the queue memory: is failing: the server is gone; check/])
  t.notMatch(JSON.stringify(getPeerPort(peer).problems.active), /is gone/, 'only the log has the text of the error')
  engine.outcome = async () => undefined
  await world.run(20_000)
  t.match(log.infos, [/resolved .* the queue/])
  const probe = deferred<undefined>()
  engine.outcome = () => probe.promise
  await world.run(16_000)
  t.match(log.warnings[1], /is failing: no response for 10 s/)
  probe.reject(new TelepathineError('ERR_QUEUE', 'reconnecting failed: wrong password'))
  await world.run(30_000)
  t.equal(log.warnings.length, 3, 'the cause is logged once it is known, and only once')
  t.match(log.warnings[2], /the queue memory: is failing: reconnecting failed: wrong password; check/)
  await world.settle(work.stop())
  await world.stop()
})

t.test('a malformed health report from another peer is ignored', async (t) => {
  const { sim, peer, kinds } = await simulated(2)
  for (const text of ['{', 'null', '[null]', '[{"kind":"udp","cause":{}}]']) {
    getPeerPort(peer(1)).advertise('health', Buffer.from(text))
    await sim.run(100)
    t.strictSame(kinds(0, 1), [], text)
  }
})
