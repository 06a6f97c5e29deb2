import sinon from 'sinon'
import t from 'tap'
import { encodeValue } from '../../lib/common/codec/values.js'
import { recordHeaderBytes } from '../../lib/gossip/tables/record.js'
import type { Telepathine, TelepathineOptions } from '../../lib/index.js'
import { SharedRegistry } from '../../lib/maps/shared.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { Simulation } from '../../simulation/index.js'

const maxSharedBytes = 1 << 16
/** Long enough for a peer to join and then run its delayed check on the growth of counter shares. */
const checkMs = 6_000

/**
 * Starts a cluster and collects its warnings about counter shares. With the `maxSharedBytes` used here, about 106
 * shares take up a fifth of the limit.
 */
async function start(peers: number, options: TelepathineOptions = {}, seed = 1) {
  const warnings: string[] = []
  const logger = { warn: (line: string) => line.includes('shares') && warnings.push(line), info() {} }
  const sim = new Simulation({ peers, seed, options: { maxSharedBytes, logger, ...options } })
  await sim.run(2_000)
  return { sim, warnings }
}

function addToAll(peer: Telepathine, counters = 20): void {
  for (let i = 0; i < counters; i++) peer.counter(`views ${i}`).add()
}

/** Restarts the second peer until a warning is logged, and returns the number of restarts. */
async function restartUntilWarned(
  { sim, warnings }: Awaited<ReturnType<typeof start>>,
  { addsAt = 'joined', crashes = false }: { addsAt?: 'ready' | 'joined'; crashes?: boolean } = {},
): Promise<number> {
  let processes = 0
  for (; warnings.length === 0 && processes < 12; processes++) {
    if (!crashes) await sim.peers[1]!.stop()
    void sim.restart(1)[addsAt]().then(addToAll)
    await sim.run(checkMs)
  }
  return processes
}

for (const persistShared of [false, 'data'] as const) {
  t.test(`without counterHandoff, graceful restarts cause a warning (persistShared: ${persistShared})`, async (t) => {
    const cluster = await start(2, { persistShared, counterHandoff: false })
    t.equal(await restartUntilWarned(cluster), persistShared ? 7 : 8, 'the limit allows 26')
    t.equal(cluster.warnings.length, 2, 'one from each peer')
    t.match(cluster.warnings[0], /counter shares use about 1\d{4} of the 65536 bytes /)
  })
}

t.test('graceful restarts cause no warning', async (t) => {
  const cluster = await start(2)
  await restartUntilWarned(cluster)
  t.strictSame(cluster.warnings, [])
})

t.test('one share per peer causes no warning, even when it is loaded from disk', async (t) => {
  const { sim, warnings } = await start(8, { persistShared: 'data' })
  for (const peer of sim.peers) addToAll(peer, 30)
  await sim.run(checkMs)
  await sim.peers[7]!.stop()
  void sim.restart(7).joined().then(addToAll)
  await sim.run(checkMs)
  t.strictSame(warnings, [])
})

t.test('the unused shares left after scaling down cause no warning', async (t) => {
  const { sim, warnings } = await start(8)
  for (const peer of sim.peers) addToAll(peer, 30)
  for (const peer of sim.peers.slice(1)) await peer.stop()
  void sim.restart(1).joined().then(addToAll)
  await sim.run(checkMs)
  t.strictSame(warnings, [])
})

t.test('the shares of running peers cause a warning only once half of maxSharedBytes is used', async (t) => {
  const { sim, warnings } = await start(8)
  for (const peer of sim.peers) addToAll(peer, 30)
  await sim.run(checkMs)
  sim.add()
  await sim.run(checkMs)
  t.strictSame(warnings, [])
  for (const peer of sim.peers.slice(0, 8)) addToAll(peer, 40)
  await sim.run(checkMs)
  t.equal(warnings.length, 9)
})

t.test('peers that join together cause no warning', async (t) => {
  for (let seed = 1; seed <= 10; seed++) {
    const { sim, warnings } = await start(1, {}, seed)
    for (let i = 0; i < 8; i++) void sim.add().joined().then(addToAll)
    await sim.run(checkMs)
    t.strictSame(warnings, [])
  }
})

for (const counterHandoff of [false, true]) {
  t.test(`peers that never increment do not suppress the warning (counterHandoff: ${counterHandoff})`, async (t) => {
    const cluster = await start(14, { counterHandoff })
    cluster.sim.peers[0]!.map('large').set('key', 'x'.repeat(maxSharedBytes / 2))
    t.equal(await restartUntilWarned(cluster, { addsAt: 'ready' }), 7, 'the limit allows 13')
    t.ok(cluster.warnings.every((line) => line.includes('raise maxSharedBytes')))
  })

  t.test(`a process that stops before joining logs the warning (counterHandoff: ${counterHandoff})`, async (t) => {
    const { sim, warnings } = await start(2, { counterHandoff, persistShared: 'data' })
    await Promise.all(sim.peers.map((peer) => peer.stop()))
    let runs = 0
    for (; warnings.length === 0 && runs < 12; runs++) {
      const job = sim.restart(1)
      void job.ready().then(() => {
        addToAll(job)
        return job.stop()
      })
      await sim.run(3_000)
    }
    t.equal(runs, 7)
  })
}

t.test('the warning points out that add() was called before joining', async (t) => {
  const cluster = await start(2)
  await restartUntilWarned(cluster, { addsAt: 'ready' })
  const own = cluster.warnings.filter((line) => line.includes(`${cluster.sim.peers[1]!.name}:`))
  t.match(own, [/counter shares use .*await joined\(\)/])
})

t.test('the warning suggests other causes if add() was called after joining', async (t) => {
  const cluster = await start(2)
  await restartUntilWarned(cluster, { crashes: true })
  t.equal(cluster.warnings.length, 2)
  for (const line of cluster.warnings) t.match(line, /counter shares use .*stop\(\) before exiting.*shared\.md\)/)
})

t.test('existing shares cause a warning once map data brings usage to half of maxSharedBytes', async (t) => {
  const { sim, warnings } = await start(8)
  for (const peer of sim.peers) addToAll(peer)
  await sim.run(checkMs)
  t.strictSame(warnings, [])
  sim.peers[0]!.map('large').set('key', 'x'.repeat(maxSharedBytes / 4))
  await sim.run(checkMs)
  t.equal(warnings.length, 8)
})

t.test('a lone short-lived process logs the warning as soon as it has joined', async (t) => {
  const { sim, warnings } = await start(1, { persistShared: 'data' })
  let runs = 0
  for (; warnings.length === 0 && runs < 12; runs++) {
    const job = sim.restart(0)
    void job.joined().then(addToAll)
    await sim.run(2_000)
  }
  t.equal(runs, 8)
})

t.test('the warning is logged once, but the problem is recorded until the shares are deleted', async (t) => {
  const { sim, warnings } = await start(2)
  const peer = sim.peers[0]!
  const counted = sinon.spy(getPeerPort(peer).problems, 'recordReport')
  const count = () => counted.args.filter(([{ subject }]) => subject === 'counter shares').length
  await restartUntilWarned({ sim, warnings }, { crashes: true })
  await sim.run(110_000)
  t.equal(count(), 1)
  await sim.run(20_000)
  t.strictSame([count(), warnings.length], [2, 2], 'one line from each peer')
  for (const name of peer.counterNames()) peer.counter(name).delete()
  await sim.run(130_000)
  t.equal(count(), 2)
})

t.test('deleted shares and counters with a single share cause no warning', async (t) => {
  const { sim, warnings } = await start(2)
  for (let i = 0; i < 200; i++) sim.peers[0]!.counter(`single ${i}`).add()
  for (let round = 0; round < 4; round++) {
    for (const peer of sim.peers) addToAll(peer, 50)
    await sim.run(checkMs)
    for (let i = 0; i < 50; i++) sim.peers[0]!.counter(`views ${i}`).delete()
    await sim.run(100)
  }
  t.strictSame(warnings, [])
})

t.test('a single counter causes a warning at 50,000 shares', async (t) => {
  const { sim, warnings } = await start(1, { maxSharedBytes: 256 << 20 })
  const peer = sim.peers[0]!
  const { tables } = getPeerPort(peer).getInstance(SharedRegistry)!
  const table = tables.create('C', 'visits')
  for (let i = 1; i < 50_000; i++) tables.write(table, `process ${i}`, encodeValue(1, 64, recordHeaderBytes), undefined)
  await sim.run(checkMs)
  t.strictSame(warnings, [])
  peer.counter('visits').add()
  await sim.run(checkMs)
  t.match(warnings, [/"visits" has 50000 of at most 100000 shares/])
})
