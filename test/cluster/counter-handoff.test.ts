import t from 'tap'
import { Telepathine, type TelepathineOptions } from '../../lib/index.js'
import { SharedRegistry } from '../../lib/maps/shared.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { Simulation } from '../../simulation/index.js'
import { long } from '../fixtures/long.js'

const names = (count: number) => Array.from({ length: count }, (_, page) => `views ${page}`)
const sharesOf = (peer: Telepathine) => getPeerPort(peer).getInstance(SharedRegistry)!.countEntries().counter
const totalOf = (peer: Telepathine) => peer.counterNames().reduce((sum, name) => sum + peer.counter(name).value, 0)

/**
 * The minimum time that a process takes to start. When a peer stops, another peer inherits its writer ID (the ID under
 * which its counter shares are stored). This delay gives the inheriting peer time to advertise that ID to the cluster.
 */
const processStartMs = 40

async function start(peers: number, seed = 1, options: TelepathineOptions = {}): Promise<Simulation> {
  const sim = new Simulation({ peers, seed, options })
  await sim.run(2_000)
  return sim
}

/** Four pods that continuously increment five counters once `joined()` has resolved. */
class Deployment {
  added = 0
  isBusy = true
  pods: Telepathine[] = []
  readonly sim: Simulation
  readonly #timed = new Set<Telepathine>()

  constructor(sim: Simulation) {
    this.sim = sim
  }

  async serve(pods: Telepathine[]): Promise<void> {
    for (const pod of pods) {
      const viewAll = () => {
        for (const name of this.isBusy ? names(5) : []) pod.counter(name).add()
        if (this.isBusy) this.added += 5
      }
      void pod.joined().then(() => {
        viewAll()
        // Start each pod's timer only once, because the timer keeps firing after a restart, even before the pod has
        // rejoined.
        if (!this.#timed.has(pod)) pod.every(7, () => this.pods.includes(pod) && viewAll())
        this.#timed.add(pod)
        this.pods.push(pod)
      })
    }
    while (!pods.every((pod) => this.pods.includes(pod))) await this.sim.run(10)
  }

  async surge(count: number): Promise<void> {
    for (let left = this.pods.length; left > 0; left -= count) {
      const pods = Array.from({ length: count }, () => this.sim.add())
      for (const pod of pods) pod.addPeer(this.pods[0]!.name)
      await this.serve(pods)
      while (this.pods.some((pod) => pod.livePeers().length < this.pods.length - 1)) await this.sim.run(1)
      await Promise.all(this.pods.splice(0, count).map((pod) => pod.stop()))
      await this.sim.run(processStartMs)
    }
  }

  async roll(replace: (pod: Telepathine) => Telepathine): Promise<void> {
    for (const pod of this.pods.slice()) {
      await this.pods.shift()!.stop()
      await this.sim.run(processStartMs)
      await this.serve([replace(pod)])
    }
  }
}

const deploys: Record<string, [deploy: (deployment: Deployment) => Promise<void>, peakPods: number]> = {
  'a rolling deploy': [(each) => each.roll((pod) => each.sim.restart(each.sim.peers.indexOf(pod))), 4],
  'restarting the same peer objects': [(each) => each.roll((pod) => pod.start()), 4],
  'a surge deploy': [(each) => each.surge(2), 6],
  'a blue-green deploy': [(each) => each.surge(4), 8],
}

for (const [title, [deploy, peakPods]] of Object.entries(deploys)) {
  t.test(`${title} keeps the counter total exact, with no more shares than the peak number of peers`, async (t) => {
    const deployment = new Deployment(await start(4))
    await deployment.serve([...deployment.sim.peers])
    for (let day = 0; day < 4; day++) await deploy(deployment)
    deployment.isBusy = false
    await deployment.sim.run(500)
    for (const pod of deployment.pods) t.strictSame([totalOf(pod), sharesOf(pod)], [deployment.added, 5 * peakPods])
    t.strictSame(deployment.sim.violations, [])
  })
}

long('a rolling deploy adds no counter shares at a round-trip time of 400 ms', async (t) => {
  const deployment = new Deployment(await start(4))
  const { sim } = deployment
  sim.network.set({ latencyMs: [190, 210] })
  await deployment.serve([...sim.peers])
  for (let i = 0; i < 8; i++) {
    await sim.run(3_000)
    await deployment.pods.shift()!.stop()
    await deployment.serve([sim.restart(i % 4)])
  }
  t.equal(sharesOf(sim.peers[3]!), 5 * 4)
})

t.test('with counterHandoff: false, each replaced process leaves a counter share behind', async (t) => {
  const deployment = new Deployment(await start(4, 1, { counterHandoff: false }))
  await deployment.serve([...deployment.sim.peers])
  await deploys['a rolling deploy']![0](deployment)
  await deployment.sim.run(50)
  t.equal(sharesOf(deployment.pods[0]!), 5 * 8)
})

t.test('increments made between a restart and rejoining reuse one counter share across restarts', async (t) => {
  const sim = await start(2)
  const pod = sim.peers[1]!
  pod.counter('views').add()
  for (let i = 0; i < 5; i++) {
    await pod.stop()
    pod.start().counter('views').add()
    await sim.run(200)
    pod.counter('views').add()
  }
  t.strictSame([totalOf(pod), sharesOf(pod)], [11, 2])
})

t.test('an increment is counted if it is made after start() while the previous shutdown is finishing', async (t) => {
  const sim = await start(2)
  const [heir, pod] = sim.peers as [Telepathine, Telepathine]
  pod.counter('views').add(100)
  await sim.run(100)
  sim.network.set({ latencyMs: [10, 10] })
  // As soon as `heir` inherits the counter share, make it increment the counter, before the restarted peer's next
  // increment can arrive.
  const { writerIds } = getPeerPort(heir).getInstance(SharedRegistry)!.tables.peer.gossip
  const inherit = writerIds.addSpares.bind(writerIds)
  writerIds.addSpares = (ids) => {
    inherit(ids)
    heir.after(0, () => heir.counter('views').add(1))
  }
  void pod.stop()
  // By now `heir` has confirmed that it has the latest shared data, but the message in which it claims the counter
  // share is still in flight.
  await sim.run(35)
  t.equal(writerIds.spareCount, 0)
  pod.start().counter('views').add(10)
  await sim.run(5_000)
  t.strictSame([...sim.peers.map(totalOf), sharesOf(heir)], [111, 111, 2])
})

long('a peer on a low-bandwidth link takes over counter shares only once it has their latest values', async (t) => {
  for (let seed = 1; seed <= 10; seed++) {
    const sim = await start(2, seed)
    const [heir, leaver] = sim.peers as [Telepathine, Telepathine]
    sim.partition([0])
    for (const name of names(300)) leaver.counter(name).add(100)
    await sim.run(8_000)
    sim.heal()
    sim.network.throttle(0, { receiveBytesPerSecond: 30_000 })
    while (leaver.livePeers().length === 0) await sim.run(10)
    void leaver.stop()
    await sim.run(50 * seed)
    for (const name of names(300)) heir.counter(name).add()
    await sim.run(12_000)
    t.equal(totalOf(heir), 30_300)
  }
})

t.test('a counter deleted while a peer was down does not regain its value when that peer increments it', async (t) => {
  const sim = await start(2, 1, { persistShared: 'data' })
  sim.peers[1]!.counter('views').add(1_000)
  await sim.peers[1]!.stop()
  sim.peers[0]!.counter('views').delete()
  await sim.run(12_000)
  const pod = sim.restart(1)
  for (const phase of [pod.ready(), pod.joined()]) void phase.then(() => pod.counter('views').add())
  await sim.run(3_000)
  t.strictSame(sim.peers.map(totalOf), [2, 2])
})

t.test('short-lived clients that increment one counter do not add shares to other counters', async (t) => {
  const sim = await start(3)
  const viewAll = (pod: Telepathine) => names(10).map((name) => pod.counter(name).add())
  sim.peers.forEach(viewAll)
  for (let round = 0; round < 6; round++) {
    const client = sim.add()
    void client.ready().then(() => {
      client.counter('cron runs').add()
      return client.stop()
    })
    await sim.run(200)
    await sim.peers[round % 3]!.stop()
    void sim
      .restart(round % 3)
      .joined()
      .then(viewAll)
    await sim.run(200)
  }
  t.equal(sharesOf(sim.peers[0]!), 3 * 10 + 6)
})

t.test('deleting a counter on a peer with a fast clock does not discard a later increment', async (t) => {
  const sim = await start(2)
  sim.skewClock(0, 60_000)
  sim.peers[1]!.counter('views').add(3)
  await sim.peers[1]!.stop()
  sim.peers[0]!.counter('views').delete()
  void sim
    .restart(1)
    .joined()
    .then((pod) => pod.counter('views').add())
  await sim.run(1_000)
  t.strictSame([...sim.peers.map(totalOf), sharesOf(sim.peers[0]!)], [1, 1, 1])
})

t.test("an increment concurrent with a counter deletion doesn't restore an inherited share", async (t) => {
  const sim = await start(2)
  sim.peers[1]!.counter('views').add(100)
  await sim.peers[1]!.stop()
  sim.restart(1)
  await sim.run(1_000)
  sim.partition([0])
  sim.peers[0]!.counter('views').delete()
  await sim.run(100)
  sim.peers[1]!.counter('views').add()
  sim.heal()
  await sim.run(6_000)
  t.strictSame(sim.peers.map(totalOf), [1, 1])
})

t.test("subtracting a busy counter's value resets it without losing or double-counting an increment", async (t) => {
  const deployment = new Deployment(await start(4))
  const { sim } = deployment
  await deployment.serve([...sim.peers])
  const counters = names(5).map((name) => sim.peers[0]!.counter(name))
  let read = 0
  for (let second = 0; second < 5; second++) {
    deployment.isBusy = second < 4
    await sim.run(1_000)
    for (const counter of counters) {
      read += counter.value
      counter.add(-counter.value)
    }
    t.equal(totalOf(sim.peers[0]!), 0)
  }
  await sim.run(100)
  t.strictSame([read, ...sim.peers.map(totalOf)], [deployment.added, 0, 0, 0, 0])
})

t.test('counterHandoff must be a boolean', async (t) => {
  for (const counterHandoff of ['true', 'false', 1, 0, {}]) {
    const message = /option counterHandoff must be true or false, got /
    t.throws(() => new Telepathine(0, [], { counterHandoff } as never), { code: 'ERR_OPTION', message })
  }
})
