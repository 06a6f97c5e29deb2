import t from 'tap'
import { getPeerPort } from '../../lib/peer/port.js'
import { writeHeader } from '../../lib/socketio/frame.js'
import { AdapterHub, type LocalServer } from '../../lib/socketio/hub.js'
import { Dispatcher } from '../../lib/work/index.js'
import { Simulation, type SimulationOptions } from '../../simulation/index.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { long } from '../fixtures/long.js'

/** A fake server that records the messages it receives. */
class Listener implements LocalServer {
  readonly uid: string
  readonly group: string
  readonly hub: AdapterHub
  readonly gone: string[] = []
  /** Received messages, by sender. */
  readonly received = new Map<string, unknown[]>()
  #sent = 0

  constructor(peer: object, uid: string, group = 'a\0/') {
    this.uid = uid
    this.group = group
    this.hub = AdapterHub.of(getPeerPort(peer))
    this.hub.open(this)
  }

  publish(count = 1): void {
    for (let i = 0; i < count; i++) this.hub.publish(this, this.#sent++)
  }

  receive(from: string, content: unknown): void {
    this.received.set(from, [...(this.received.get(from) ?? []), content])
  }

  receiveResponse(from: string, content: unknown): void {
    this.receive(`response of ${from}`, content)
  }

  onServerLost(uid: string): void {
    this.gone.push(uid)
  }
}

async function setup(peers: number, options: SimulationOptions = {}): Promise<[Simulation, Listener[]]> {
  const sim = new Simulation({ peers, ...options })
  await sim.run(1_000)
  const servers = sim.peers.map((peer, i) => new Listener(peer, `s${i}`))
  await sim.run(1_000)
  return [sim, servers]
}

const upTo = (count: number, from = 0): number[] => Array.from({ length: count - from }, (_, i) => i + from)

long('messages arrive once and in order despite dropped connections and stalls', async (t) => {
  for (const seed of [1, 2, 3]) {
    const [sim, servers] = await setup(4, { seed, loss: 0.05 })
    const rounds = 600
    for (let round = 0; round < rounds; round++) {
      if (round === 50) sim.pause(1, 2_000)
      if (round === 250) sim.partition([0, 1], [2, 3])
      if (round === 400) sim.heal()
      if (round === 450) sim.pause(2, 4_000)
      for (const server of servers) server.publish()
      await sim.run(10)
    }
    await sim.run(20_000)
    for (const server of servers) {
      const others = servers.filter((other) => other !== server)
      t.strictSame(
        server.hub.otherLiveServers(server).sort(),
        others.map(({ uid }) => uid),
      )
      for (const { uid } of others) t.strictSame(server.received.get(uid), upTo(rounds), `${uid} to ${server.uid}`)
    }
    t.strictSame(
      sim.peers.map(({ rejections }) => rejections),
      [0, 0, 0, 0],
    )
  }
})

t.test('reports a server as lost as soon as its peer is dead', async (t) => {
  const [sim, [a, b, c]] = await setup(3)
  sim.crash(1)
  await sim.run(100)
  t.strictSame([a!.gone, c!.gone], [['s1'], ['s1']])
  t.strictSame(a!.hub.otherLiveServers(a!), ['s2'])
  t.strictSame(b!.gone, [])
})

t.test("a new server and a restarted peer don't receive messages sent before they started", async (t) => {
  const [sim, [a, b]] = await setup(2)
  a!.publish(5)
  await sim.run(100)
  const newcomer = new Listener(sim.add(), 'new')
  await sim.run(2_000)
  sim.crash(1)
  a!.publish(5)
  const restarted = new Listener(sim.restart(1), 'again')
  await sim.run(5_000)
  a!.publish(1)
  await sim.run(100)
  t.strictSame(b!.received.get('s0'), upTo(5))
  t.strictSame(newcomer.received.get('s0'), upTo(11, 5))
  t.strictSame(restarted.received.get('s0'), [10])
  t.strictSame(a!.hub.otherLiveServers(a!).sort(), ['again', 'new'])
})

t.test('servers rediscover each other after a long outage and resume delivering messages', async (t) => {
  // The pause is longer than `forgetAfterMS`, so the running peer forgets the paused one.
  const [sim, [a, b]] = await setup(2, { options: { forgetAfterMS: 20_000 } })
  sim.pause(1, 60_000)
  a!.publish(3)
  await sim.run(61_000)
  await sim.run(20_000)
  a!.publish(1)
  b!.publish(1)
  await sim.run(2_000)
  t.strictSame([a!.hub.otherLiveServers(a!), b!.hub.otherLiveServers(b!)], [['s1'], ['s0']])
  t.equal(b!.received.get('s0')?.at(-1), 3)
  t.strictSame(a!.received.get('s1'), [0])
})

t.test('a response goes to only one server, and closed servers receive nothing', async (t) => {
  const [sim, [a, b, c]] = await setup(3)
  a!.hub.respond(a!, 's2', 'yes')
  c!.hub.close(c!)
  a!.publish()
  await sim.run(100)
  t.strictSame([...b!.received], [['s0', [0]]])
  t.strictSame([...c!.received], [])
  t.strictSame(a!.gone, ['s2'])
  const again = new Listener(sim.peers[2]!, 's3')
  await sim.run(100)
  b!.publish()
  b!.hub.respond(b!, 's3', 'yes')
  await sim.run(100)
  t.strictSame(
    [...again.received],
    [
      ['s1', [0]],
      ['response of s1', ['yes']],
    ],
  )
})

t.test('a peer without a Socket.IO server receives no adapter traffic, and still serves calls', async (t) => {
  const sim = new Simulation({ peers: 3 })
  const works = sim.peers.map((peer) => new Dispatcher(peer))
  works[2]!.serve('double', (value: number) => 2 * value)
  await sim.run(1_000)
  const [a, b] = [new Listener(sim.peers[0]!, 's0'), new Listener(sim.peers[1]!, 's1')]
  await sim.run(1_000)
  const { frames } = getPeerPort(sim.peers[2]).counters
  const before = frames.received.messages
  a.publish(10)
  await sim.run(1_000)
  t.equal(frames.received.messages, before)
  t.strictSame(b.received.get('s0'), upTo(10))
  const answers: unknown[] = []
  for (const work of works) void work.request('double', 4).then((answer) => answers.push(answer))
  await sim.run(1_000)
  t.strictSame(answers, [8, 8, 8])
  t.strictSame(
    sim.peers.map(({ rejections }) => rejections),
    [0, 0, 0],
  )
})

t.test('a peer that restarts without a Socket.IO server receives no more adapter traffic', async (t) => {
  const [sim, [a]] = await setup(2)
  sim.crash(1)
  await sim.run(100)
  const restarted = sim.restart(1)
  a!.publish()
  await sim.run(5_000)
  t.ok(sim.peers[0]!.livePeers().includes(restarted.name))
  t.equal(getPeerPort(restarted).counters.frames.received.messages, 0)
  t.equal(restarted.rejections, 0)
})

t.test('discards a frame that arrives while the peer is shutting down', async (t) => {
  const [sim] = await setup(2)
  const [peer, other] = sim.peers
  const { incarnation: sender } = getPeerPort(other)
  const stopped = peer!.stop()
  getPeerPort(peer).frame(writeHeader({ sender, receiver: 0, acknowledged: 0, first: 0 }), other!.name)
  await sim.run(5_000)
  await stopped
  sim.crash(1)
  peer!.start()
  await sim.run(100)
  const { sent } = getPeerPort(peer).counters.frames
  const before = sent.messages
  await sim.run(5_000)
  t.equal(sent.messages, before, 'none goes to a peer that is unknown by now')
})

t.test('waitForDelivery() waits for a stalled peer, but not for a dead one', async (t) => {
  const [sim, [sender, receiver]] = await setup(3, { seed: 1 })
  const seen: number[] = []
  const close = (): void =>
    void sender!.hub.waitForDelivery().then(() => seen.push(receiver!.received.get('s0')!.length))
  sim.pause(1, 500)
  sender!.publish(100)
  close()
  await sim.run(1_000)
  t.strictSame(seen, [100])
  sim.crash(2)
  sender!.publish()
  close()
  await sim.run(8_000)
  t.strictSame(seen, [100, 101])
  const warnings = await captureWarnings(() => Promise.all([sim.peers[0]!.stop(), sim.run(2_000)]))
  t.match(warnings, [/servers at 10.0.0.2:9000 may be missing the last packets/])
  t.equal(warnings.length, 1)
})

t.test("a peer that emits and then stops delivers its messages, even if it hadn't finished joining", async (t) => {
  const [sim, [a, b]] = await setup(2)
  for (const point of ['start', 'ready', 'joined', 'closed'] as const) {
    const peer = sim.add()
    const script = new Listener(peer, point)
    const run = async (): Promise<void> => {
      if (point === 'start') script.publish(3)
      await (point === 'joined' ? peer.joined() : peer.ready())
      if (point !== 'start') script.publish(3)
      if (point === 'closed') script.hub.close(script)
      await peer.stop()
    }
    t.strictSame(await captureWarnings(() => Promise.all([run(), sim.run(2_000)])), [])
    t.strictSame([a!.received.get(point), b!.received.get(point)], [upTo(3), upTo(3)], point)
    t.strictSame(a!.hub.otherLiveServers(a!), ['s1'])
  }
})

t.test('a message reaches a newly opened namespace, but not peers in another Socket.IO cluster', async (t) => {
  const [sim, [a, b]] = await setup(2)
  const apart = sim.add()
  const stranger = new Listener(apart, 'stranger', 'b\0/new')
  await sim.run(2_000)
  const [sender, receiver] = sim.peers.slice(0, 2).map((peer, i) => new Listener(peer, `new${i}`, 'a\0/new'))
  const { received } = getPeerPort(apart).counters.frames
  const before = received.bytes
  sender!.publish(1_000)
  await sim.run(1_000)
  t.strictSame(receiver!.received.get('new0'), upTo(1_000))
  t.strictSame(
    [a, b, stranger].map((server) => server!.received.size),
    [0, 0, 0],
  )
  t.ok(received.bytes - before < 1_000)
})

t.test("a message buffered during a join isn't delivered to a peer that starts later", async (t) => {
  const [sim] = await setup(1)
  sim.crash(0)
  const early = new Listener(sim.add(), 'early')
  await sim.run(100)
  early.publish()
  await sim.run(100)
  const late = new Listener(sim.restart(0), 'late')
  await sim.run(4_000)
  early.publish()
  await sim.run(100)
  t.strictSame(late.received.get('early'), [1])
})

t.test('peer.stop() waits to deliver messages to a stalled peer, and warns if it times out', async (t) => {
  const [sim, [patient, hasty, receiver]] = await setup(3)
  sim.pause(2, 1_500)
  patient!.publish(10)
  hasty!.publish(10)
  const warnings = await captureWarnings(() =>
    Promise.all([
      sim.peers[0]!.stop().then(() => t.strictSame(receiver!.received.get('s0'), upTo(10))),
      sim.peers[1]!.stop({ timeoutMS: 200 }).catch(() => undefined),
      sim.run(5_000),
    ]),
  )
  t.match(warnings, [/may be missing the last packets .* raise the timeoutMS/])
  t.equal(warnings.length, 1)
})

t.test('a burst of messages from a closed server makes it rejoin and leave only once', async (t) => {
  const [sim, [closed, other]] = await setup(2)
  closed!.hub.close(closed!)
  closed!.publish(100)
  await sim.run(100)
  t.strictSame(
    [other!.received.get('s0'), other!.gone, other!.hub.otherLiveServers(other!)],
    [upTo(100), ['s0', 's0'], []],
  )
})

t.test("a late frame from a peer that has already left doesn't cause a warning at shutdown", async (t) => {
  const [sim, [stays, leaves]] = await setup(2)
  const sender = getPeerPort(sim.peers[1]).incarnation
  await Promise.all([sim.peers[1]!.stop(), sim.run(2_000)])
  stays!.hub.frame(writeHeader({ sender, receiver: 0, acknowledged: 0, first: 0 }), sim.peers[1]!.name)
  stays!.publish()
  t.strictSame(await captureWarnings(() => Promise.all([sim.peers[0]!.stop(), sim.run(2_000)])), [])
  t.equal(leaves!.received.size, 0)
})

t.test('a peer that is stopped during startup warns if it has unsent Socket.IO packets', async (t) => {
  const [sim] = await setup(1)
  for (const count of [0, 1]) {
    const peer = sim.add()
    new Listener(peer, 'early').publish(count)
    const warnings = await captureWarnings(() => Promise.all([peer.stop(), sim.run(1_000)]))
    t.equal(warnings.filter((text) => text.includes('Socket.IO packets')).length, count)
  }
})
