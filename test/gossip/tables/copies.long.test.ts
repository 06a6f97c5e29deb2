/** Compares the result of `stop()` with the writes that really survive a shutdown. */
import t from 'tap'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { errorCodeOf } from '../../../lib/common/thrown.js'
import { Simulation } from '../../../simulation/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'

t.setTimeout(fileTimeoutMs)

type Fault = 'none' | 'crashes' | 'partition'

/**
 * Stops some or all peers of a busy cluster in a random order. Each peer writes until its `stop()` call. Afterward, the
 * network heals, and the remaining peers show which writes have survived.
 */
async function runShutdown(seed: number, fault: Fault) {
  const random = seededRandom(seed)
  const size = 2 + random.below(5)
  const sim = new Simulation({ peers: size, seed, loss: [0, 0.05, 0.2][seed % 3] })
  await sim.run(4_000)
  const order = sim.peers.map((_, index) => ({ index, rank: random.unit() })).sort((a, b) => a.rank - b.rank)
  const indexes = order.map(({ index }) => index)
  const leavers = indexes.splice(0, 1 + random.below(fault === 'partition' ? size - 1 : size))
  const lastValues = new Map<number, number>()
  const write = (index: number): void => {
    lastValues.set(index, sim.now())
    sim.peers[index]!.map('m').set(`${index}`, sim.now())
  }
  for (const index of leavers) write(index)
  await sim.run(random.below(1_000))
  if (fault === 'partition') sim.partition(order.filter(() => random.below(2) === 0).map(({ index }) => index))
  const stops = new Map<number, Promise<unknown>>()
  for (const index of leavers) {
    if (random.below(4) > 0) write(index)
    await sim.run([0, 0, 1, 3, 50, 8_000][random.below(6)]!)
    if (fault === 'crashes' && random.below(3) === 0) sim.crash(index)
    else stops.set(index, sim.peers[index]!.stop().catch(errorCodeOf))
  }
  await Promise.all(stops.values())
  sim.heal()
  await sim.run(indexes.length > 0 ? 20_000 : 0)
  const results = []
  for (const [index, outcome] of stops) {
    const hasSurvived = indexes.some((other) => sim.peers[other]!.map('m').get(`${index}`) === lastValues.get(index))
    results.push({ isRejected: (await outcome) === 'ERR_PEER_LOST', isLost: indexes.length > 0 && !hasSurvived })
  }
  return results
}

for (const fault of ['none', 'crashes', 'partition'] as const) {
  t.test(`stop() agrees with what survives a random shutdown (faults: ${fault})`, async (t) => {
    t.capture(process, 'emitWarning')
    const counts = { stops: 0, lostWrites: 0, rejections: 0, runsWithSilentLoss: 0, runsWithFalseAlarm: 0 }
    for (let seed = 1; seed <= 60; seed++) {
      const results = await runShutdown(seed, fault)
      const losses = results.filter(({ isLost }) => isLost).length
      const rejections = results.filter(({ isRejected }) => isRejected).length
      counts.stops += results.length
      counts.lostWrites += losses
      counts.rejections += rejections
      // A peer that hands its writes to another one has done its part, so it is that peer's `stop()` that must reject.
      if (losses > 0 && rejections === 0) counts.runsWithSilentLoss++
      if (losses === 0 && rejections > 0) counts.runsWithFalseAlarm++
    }
    t.comment(JSON.stringify(counts))
    t.equal(counts.runsWithSilentLoss, 0)
    if (fault === 'partition') t.ok(counts.lostWrites > 0)
    else t.equal(counts.rejections, 0)
  })
}
