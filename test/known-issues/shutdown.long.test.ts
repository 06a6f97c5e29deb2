import t from 'tap'
import { defineEntity, Entities } from '../../lib/entities/index.js'
import { type CallError, Dispatcher, openQueue } from '../../lib/work/index.js'
import { Simulation } from '../../simulation/index.js'
import { captureWarnings } from '../fixtures/warnings.js'

/**
 * Writes 200 keys, and stops first the writer and then the only peer that can relay them to a slow reader. Returns
 * whether the reader is missing keys, and whether either shutdown reported a problem.
 */
async function stopWriterAndRelay(seed: number, { usesMap = false, pauseMs = 0 } = {}) {
  const sim = new Simulation({ peers: 3, seed })
  const [writer, relay, reader] = [sim.peers[0]!, sim.peers[1]!, sim.peers[2]!]
  await sim.run(3_000)
  sim.network.cut(0, 2)
  sim.network.cut(2, 0)
  sim.network.throttle(2, { receiveBytesPerSecond: 50_000 })
  const target = usesMap ? writer.map('rows') : writer
  for (let i = 0; i < 200; i++) target.set(`row ${i}`, 'x'.repeat(4_000))
  let hasRejected = false
  const warnings = await captureWarnings(async () => {
    for (const peer of [writer, relay]) {
      await peer.stop({ timeoutMS: 60_000 }).catch(() => (hasRejected = true))
      await sim.run(pauseMs)
    }
    await sim.run(10_000)
  })
  const received = usesMap ? reader.map('rows').size : reader.getRemoteKeys(writer.name).length
  return { isLost: received < 200, isReported: hasRejected || warnings.length > 0 }
}

t.test('known issue: Unreported lost keys', async (t) => {
  const delivered = { isLost: false, isReported: false }
  let silentLosses = 0
  for (let seed = 1; seed <= 3; seed++) {
    const { isLost, isReported } = await stopWriterAndRelay(seed)
    if (isLost && !isReported) silentLosses++
    t.strictSame(await stopWriterAndRelay(seed, { usesMap: true }), delivered, 'the relay hands off a shared map')
    t.strictSame(await stopWriterAndRelay(seed, { pauseMs: 30_000 }), delivered, 'a relay that stays delivers the keys')
  }
  t.ok(silentLosses > 0, 'the reader loses keys, although both shutdowns succeed without a warning')
})

const grace = 25_000

/** Stops three hosts of six rooms, whose `close` hooks call another entity. Returns the results of those calls. */
async function stopHosts({ hasQueue = false, oneAtATime = false } = {}) {
  const sim = new Simulation({ peers: 3 })
  const queue = hasQueue ? await openQueue('memory:') : undefined
  const results = new Set<string>()
  const lobbyType = defineEntity('lobby', { state: () => 0, methods: { notify: (lobby) => ++lobby.state } })
  const [rooms] = sim.peers.map((peer) => {
    const work = new Dispatcher(peer, { queue })
    const lobby = new Entities(work, lobbyType).get('main')
    const close = async (): Promise<void> => {
      results.add(
        await lobby.notify().then(
          () => 'ok',
          ({ code }: CallError) => code,
        ),
      )
    }
    return new Entities(
      work,
      defineEntity('room', { state: () => 0, close, methods: { join: (room) => ++room.state } }),
    )
  })
  await sim.run(2_000)
  await Promise.all([...['a', 'b', 'c', 'd', 'e', 'f'].map((key) => rooms!.get(key).join()), sim.run(1_000)])
  const startedAt = sim.now()
  await captureWarnings(async () => {
    if (oneAtATime) for (const peer of sim.peers) await peer.stop({ grace })
    else await Promise.all(sim.peers.map((peer) => peer.stop({ grace })))
  })
  return { tookMs: sim.now() - startedAt, results: [...results] }
}

t.test('known issue: A close hook uses up the grace period', async (t) => {
  const { tookMs, results } = await stopHosts()
  t.ok(tookMs >= grace, 'the shutdown takes the whole grace period, although no work is in flight')
  t.strictSame(results, ['ERR_STOPPED'], "the hooks' calls fail anyway")

  t.ok((await stopHosts({ hasQueue: true })).tookMs < grace / 5, 'it is quick with a queue')
  t.ok((await stopHosts({ oneAtATime: true })).tookMs < grace / 5, 'it is quick if the hosts stop one at a time')
})
