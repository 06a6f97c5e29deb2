import { execFile } from 'node:child_process'
import { existsSync } from 'node:fs'
import { promisify } from 'node:util'
import { join } from 'node:path'
import t from 'tap'
import { Simulation } from '../../simulation/index.js'
import type { PeerView } from '../../lib/gossip/views.js'
import { Telepathine } from '../../lib/index.js'
import { long } from '../fixtures/long.js'
import { loaderFlags } from '../fixtures/script.js'

t.test('the first run() starts real peers, which exchange keys and events', async (t) => {
  const sim = new Simulation({ peers: 5, seed: 1 })
  const [a, b] = sim.peers as [Telepathine, Telepathine]
  t.ok(a instanceof Telepathine)
  t.strictSame(a.livePeers(), [])
  const known: unknown[] = []
  const heard: unknown[] = []
  for (const peer of sim.peers.slice(1)) {
    peer.know('colour', (from, value) => void known.push([from, value]))
    peer.hear('hello', (data, from) => void heard.push([from, data]))
  }
  await sim.run(2_000)
  t.equal(a.livePeers().length, 4)
  a.set('colour', 'green')
  a.say('hello', { all: true })
  await sim.run(50)
  t.strictSame(
    known,
    Array.from({ length: 4 }, () => [a.name, 'green']),
  )
  t.strictSame(
    heard,
    Array.from({ length: 4 }, () => [a.name, { all: true }]),
  )
  t.equal(b.getRemote(a.name, 'colour'), 'green')
  t.equal(sim.stats().convergence, 1)
  t.strictSame(sim.violations, [])
})

long('timers, expiry and promises follow virtual time', async (t) => {
  const sim = new Simulation({ peers: 2, seed: 1 })
  const [a, b] = sim.peers as [Telepathine, Telepathine]
  await sim.run(1_000)
  const beganMs = sim.now()
  const seen: string[] = []
  a.after(60_000, () => void seen.push(`after ${sim.now() - beganMs}`))
  a.set('short', 1, sim.now() + 3_600_000)
  b.on('key:expired', (_, key) => void seen.push(`${key} expired`))
  const later = (async () => {
    await new Promise<void>((resolve) => b.after(100, () => resolve()))
    seen.push(`promise ${sim.now() - beganMs}`)
  })()
  await sim.run(3_601_000)
  await later
  t.strictSame(seen, ['promise 100', 'after 60000', 'short expired'])
  t.equal(b.getRemote(a.name, 'short'), undefined)
  t.strictSame(sim.violations, [])
})

t.test('a crashed peer is detected, and restarts with the same name but no keys', async (t) => {
  const sim = new Simulation({ peers: 4, seed: 3 })
  await sim.run(2_000)
  const [a, , c] = sim.peers as [Telepathine, Telepathine, Telepathine]
  c.set('k', 1)
  await sim.run(100)
  sim.crash(2)
  await sim.run(1_000)
  t.strictSame(a.deadPeers(), [c.name], 'refused connections reveal a dead process immediately')
  const again = sim.restart(2)
  t.equal(sim.peers[2], again)
  t.equal(again.name, c.name)
  await sim.run(3_000)
  t.strictSame(again.keys(), [])
  t.equal(a.getRemote(c.name, 'k'), undefined)
  t.strictSame(a.deadPeers(), [])
  sim.crash(2, { silent: true })
  await sim.run(10_000)
  t.strictSame(a.deadPeers(), [c.name], 'a silent host is found by the failure detector')
  t.strictSame(sim.violations, [])
})

t.test('peers disagree during a partition and converge after it', async (t) => {
  const sim = new Simulation({ peers: 6, seed: 4, loss: 0.05 })
  await sim.run(2_000)
  const [a] = sim.peers as [Telepathine]
  sim.partition([0, 1], [2, 3, 4, 5])
  a.set('k', 1)
  await sim.run(15_000)
  t.equal(a.livePeers().length, 1)
  const { convergence, stalenessMs } = sim.stats()
  t.ok(convergence < 1)
  t.ok(stalenessMs >= 14_000 && stalenessMs <= 15_000, `${stalenessMs} ms`)
  sim.heal()
  await sim.run(10_000)
  t.strictSame(sim.differences(), [])
  t.equal(sim.stats().stalenessMs, 0)
  t.strictSame(sim.violations, [])
})

t.test('peers can be added and paused, and their clocks skewed', async (t) => {
  const sim = new Simulation({ peers: 3, seed: 5 })
  await sim.run(2_000)
  const late = sim.add()
  sim.pause(0, 500)
  sim.skewClock(1, 86_400_000)
  await sim.run(5_000)
  t.equal(sim.peers.length, 4)
  t.equal(late.livePeers().length, 3)
  sim.peers[1]?.set('k', 1, sim.now() + 86_400_000 + 1_000)
  await sim.run(500)
  t.equal(late.getRemote(sim.peers[1]?.name ?? '', 'k'), 1, 'messages carry the remaining lifetime')
  await sim.run(1_000)
  t.equal(late.getRemote(sim.peers[1]?.name ?? '', 'k'), undefined)
  t.strictSame(sim.violations, [])
})

t.test('a stopped peer leaves the cluster, leaks no resources, and can restart', async (t) => {
  const sim = new Simulation({ peers: 3, seed: 6 })
  await sim.run(2_000)
  const reasons: unknown[] = []
  sim.peers[0]?.on('peer:stop', (name, reason) => void reasons.push([name, reason]))
  const stopped = sim.peers[2]?.stop()
  await sim.run(100)
  await stopped
  t.strictSame(reasons, [[sim.peers[2]?.name, 'left']])
  sim.peers[2]?.start()
  await sim.run(3_000)
  t.equal(sim.peers[2]?.livePeers().length, 2)
  t.strictSame(sim.violations, [])
})

t.test('peers that use believe() converge on one value', async (t) => {
  const sim = new Simulation({ peers: 5, seed: 7, loss: 0.1 })
  for (const peer of sim.peers) peer.believe('x')
  await sim.run(2_000)
  sim.peers.forEach((peer, i) => peer.set('x', i))
  await sim.run(5_000)
  t.equal(new Set(sim.peers.map((peer) => peer.get('x'))).size, 1)
  t.strictSame(sim.violations, [])
})

t.test('traffic is counted by class and by peer', async (t) => {
  const sim = new Simulation({ peers: 3, seed: 8 })
  await sim.run(5_000)
  const { messages, bytes, classes, peers } = sim.stats()
  t.ok(messages > 0 && bytes > messages)
  t.equal(classes.news.messages + classes.repair.messages + classes.liveness.messages, messages)
  t.equal(
    peers.reduce((sum, peer) => sum + peer.bytes, 0),
    bytes,
  )
  t.strictSame(
    peers.map(({ name }) => name),
    sim.peers.map(({ name }) => name),
  )
})

t.test('a replicated value that the simulator never saw being set is a violation', async (t) => {
  const sim = new Simulation({ peers: 2, seed: 9 })
  await sim.run(1_000)
  const [a, b] = sim.peers as [Telepathine, Telepathine]
  // Bypass the simulator's wrapper around `set`, so that the invariant checks have no record of this write.
  Telepathine.prototype.set.call(a, 'k', 'forged')
  await sim.run(100)
  t.equal(b.getRemote(a.name, 'k'), 'forged')
  t.equal(sim.violations[0]?.invariant, 'nothing made up')
  t.strictSame(sim.violations[0]?.peers, [b.name, a.name])
})

t.test('a log version that decreases is a violation, even without a change notification', async (t) => {
  const sim = new Simulation({ peers: 3, seed: 10 })
  await sim.run(3_000)
  const [a, b] = sim.peers as [Telepathine, Telepathine]
  const looked = a as unknown as { viewOf(peer: string): PeerView | undefined }
  const honest = looked.viewOf.bind(a)
  t.match(honest(b.name), { name: b.name, state: 'alive' })
  looked.viewOf = (peer) => {
    const view = honest(peer)
    return view !== undefined && peer === b.name ? { ...view, maxVersion: view.maxVersion - 1 } : view
  }
  await sim.run(3_000)
  t.equal(sim.violations[0]?.invariant, 'versions rise')
  t.strictSame(sim.violations[0]?.peers, [a.name, b.name])
})

t.test('rejects overlapping run() calls and invalid arguments', async (t) => {
  const sim = new Simulation({ peers: 2 })
  const running = sim.run(10)
  await t.rejects(sim.run(10), { message: /already running/ })
  await running
  t.throws(() => sim.crash(7), { message: 'index must be an integer from 0 to 1, got 7' })
  for (const settings of [3, { peers: 0 }, { peer: 3 }, { loss: '0.1' }, { latencyMs: 50 }, { options: 5 }])
    t.throws(() => new Simulation(settings as never), { code: 'ERR_OPTION' }, JSON.stringify(settings))
})

t.test('a call with a wrong argument throws, and leaves the run unchanged', async (t) => {
  const [sim, control] = [new Simulation({ peers: 3 }), new Simulation({ peers: 3 })]
  for (const each of [sim, control]) {
    await each.run(1_000)
    each.partition([0])
  }
  const { network } = sim
  const rejects = (target: object, method: string, ...args: unknown[]): unknown =>
    t.throws(() => Reflect.apply(Reflect.get(target, method), target, args), { code: 'ERR_OPTION' }, method)
  for (const ms of ['1000', NaN, null, undefined, new Date(), sim.now() + 1_000]) {
    rejects(sim, 'pause', 0, ms)
    rejects(sim, 'skewClock', 0, ms)
    rejects(network, 'clog', 1, 2, ms)
    rejects(network, 'set', { latencyMs: [0, ms] })
  }
  for (const groups of [
    [0, 1],
    [[[0], [1]]],
    [[1], [7]],
    [
      [0, 1],
      [1, 2],
    ],
  ])
    rejects(sim, 'partition', ...groups)
  for (const changes of [0.5, { loss: 20 }, { latencyMs: [2, 1] }, { streams: 'false' }, { mtu: 5 }, { latency: 5 }])
    rejects(network, 'link', 1, 2, changes)
  rejects(sim, 'crash', 0, true)
  rejects(sim, 'crash', 0, { silent: 'false' })
  rejects(sim, 'heal', 0)
  rejects(sim, 'add', { preset: 'wan' })
  rejects(sim, 'restart', 0, 1)
  for (const ms of [-1, '1000', null, Infinity, sim.now() + 1_000])
    await t.rejects(sim.run(ms as number), { code: 'ERR_OPTION' })
  for (const each of [sim, control]) await each.run(10_000)
  t.equal(sim.trace, control.trace)
})

long('the same seed produces the same run, even in another process', async (t) => {
  const script = join(import.meta.dirname, 'fixtures', 'scripted-run.ts')
  const runElsewhere = async (seed: number): Promise<string> => {
    const { stdout } = await promisify(execFile)(process.execPath, [...loaderFlags, script, String(seed)])
    return stdout
  }
  const { scriptedRun } = await import('./fixtures/scripted-run.js')
  const [here, there, other] = [await scriptedRun(1), await runElsewhere(1), await runElsewhere(2)]
  t.match(here, /^[0-9a-f]{16} /)
  t.equal(there, here)
  t.not(other, here)
})

long('a peer that leaves is never reported as failed', async (t) => {
  for (const seed of [3, 4, 10, 18, 22]) {
    const sim = new Simulation({ peers: 20, seed, latencyMs: [0.5, 50] })
    const [leaver, ...others] = sim.peers as [Telepathine, ...Telepathine[]]
    const reasons: string[] = []
    for (const peer of others) peer.on('peer:stop', (_, reason) => reasons.push(reason))
    await sim.run(3_000)
    void leaver.stop()
    await sim.run(3_000)
    t.strictSame(
      reasons,
      others.map(() => 'left'),
      `seed ${seed}`,
    )
  }
})

t.test('a restarted peer can set an old key again without a violation', async (t) => {
  for (const seed of [1, 2, 3]) {
    const sim = new Simulation({ peers: 5, seed })
    const [observer, owner] = sim.peers as [Telepathine, Telepathine]
    await sim.run(1_000)
    owner.set('k', 1)
    await sim.run(1_000)
    sim.crash(1)
    sim.restart(1).set('k', 2)
    await sim.run(5_000)
    t.equal(observer.getRemote(owner.name, 'k'), 2)
    t.strictSame(sim.violations, [])
  }
})

t.test('a key that was set before its peer started or restarted expires without a violation', async (t) => {
  const sim = new Simulation({ peers: 2 })
  const [observer, owner] = sim.peers as [Telepathine, Telepathine]
  const expired: string[] = []
  observer.on('key:expired', (_, key) => void expired.push(key))
  owner.set('before the first', 1, sim.now() + 500)
  await sim.run(1_000)
  owner.set('before the second', 1, sim.now() + 2_000)
  owner.set('lasting', 1, sim.now() + 2_000)
  owner.set('lasting', 1)
  await owner.stop()
  owner.start()
  await sim.run(30_000)
  t.strictSame(expired, ['before the first', 'before the second'])
  t.strictSame(sim.violations, [])
})

t.test('the invariant checks rarely list all keys while keys expire, and allow undefined values', async (t) => {
  const sim = new Simulation({ peers: 2 })
  const [observer, owner] = sim.peers as [Telepathine, Telepathine]
  owner.set('empty', undefined)
  for (let i = 0; i < 200; i++) owner.set(`key ${i}`, i, sim.now() + 1_500)
  await sim.run(1_000)
  const listings = t.capture(observer, 'getRemoteKeys', observer.getRemoteKeys.bind(observer))
  await sim.run(1_000)
  t.ok(listings.calls.length < 20, `${listings.calls.length} listings`)
  t.strictSame(observer.getRemoteKeys(owner.name), ['empty'])
  t.strictSame(sim.violations, [])
})

t.test('a peer with a different cluster name is rejected, and does not start a new cluster', async (t) => {
  const options = { cluster: 'blue' }
  const sim = new Simulation({ peers: 2, options })
  await sim.run(2_000)
  options.cluster = 'green'
  const stranger = sim.add()
  const reasons = new Set<string>()
  stranger.on('peer:rejected', ({ reason }) => reasons.add(reason))
  await sim.run(10_000)
  t.strictSame([stranger.isComplete, stranger.isFounder], [false, false])
  t.strictSame([...reasons], ['in cluster "blue", not "green"'])
  t.ok(sim.peers[0]?.isComplete)
})

t.test('persistShared data survives a crash or shutdown of all peers, without using the real disk', async (t) => {
  const persistShared = join(import.meta.dirname, 'never-created')
  const restartAll = async (sim: Simulation): Promise<unknown[]> => {
    for (const index of sim.peers.keys()) sim.crash(index)
    for (const index of sim.peers.keys()) sim.restart(index)
    await sim.run(3_000)
    return sim.peers.map((peer) => peer.counter('visits').value)
  }
  const run = async (): Promise<string> => {
    const sim = new Simulation({ peers: 3, options: { persistShared } })
    await sim.run(2_000)
    sim.peers[0]!.counter('visits').add()
    await sim.peers[0]!.flushShared()
    t.strictSame(await restartAll(sim), [1, 1, 1])
    sim.peers[1]!.counter('visits').add()
    await Promise.all(sim.peers.map((peer) => peer.stop()))
    t.strictSame(await restartAll(sim), [2, 2, 2])
    t.strictSame(sim.violations, [])
    return sim.trace
  }
  t.equal(await run(), await run())
  t.notOk(existsSync(persistShared))
})

t.test('stopping or crashing at any point while loading persistShared data causes no violation', async (t) => {
  const sim = new Simulation({ peers: 2, options: { persistShared: './data' } })
  for (let ms = 0; ms < 20; ms++) {
    sim.restart(0).map('flags').set('key', ms)
    await sim.run(ms)
    const stopped = sim.peers[0]!.stop()
    if (ms % 2 === 0) sim.crash(0)
    await stopped
    await sim.run(50)
  }
  t.strictSame(sim.violations, [])
})

t.test('a peer can be crashed or restarted while it is still starting', async (t) => {
  const sim = new Simulation({ peers: 3 })
  await sim.run(1_000)
  for (const index of [0, 0, 1]) sim.restart(index)
  sim.crash(1)
  await sim.run(10_000)
  t.strictSame(sim.peers[0]!.livePeers(), [sim.peers[2]!.name])
})
