import t from 'tap'
import { gray } from '../../../simulation/scenarios/gray.js'
import { long } from '../../fixtures/long.js'
import { defaultSettings } from '../fixtures/settings.js'

t.test('injects each fault in turn, and reports what the healthy peers observed', async (t) => {
  const lines: string[] = []
  const outcome = await gray.run({ ...defaultSettings, peers: 4, seconds: 6 }, (line) => lines.push(line))
  const { faults = [] } = outcome
  t.strictSame(
    faults.map(({ fault }) => fault),
    ['deaf', 'mute', 'loss-in', 'loss-out', 'hole', 'mtu'],
  )
  const [deaf, mute, lossIn, lossOut, hole, mtu] = faults
  t.has(deaf, { droppedBy: 3, flaps: 0, falseDeaths: 0, falseDeathsAtSick: 3, writeMaxMs: 6_000 })
  t.has(mute, { droppedBy: 3, flaps: 0, falseDeaths: 0 })
  t.ok(Number(mute?.droppedMs) < Number(deaf?.droppedMs), 'silence is noticed sooner than deafness')
  t.ok(Number(lossIn?.writeMaxMs) > Number(lossOut?.writeMaxMs), 'only inbound loss holds up the writes')
  t.has(hole, { droppedMs: null, plain: { calls: 90 }, keyed: { calls: 90 } })
  t.ok(Number(hole?.keyed.failed) > Number(hole?.plain.failed), 'only calls without a key avoid the hole')
  t.has(mtu, { droppedMs: null, plain: { failed: 0 }, keyed: { failed: 0 } })
  t.ok(Number(mtu?.writeMaxMs) < 50, `no write waits for a repair, the slowest took ${mtu?.writeMaxMs} ms`)
  t.strictSame([outcome.isConverged, outcome.violations], [true, []])
  t.ok(lines.includes('fault 5 of 6, hole: 3 of 6 s'), 'it reports its progress')
})

long('a run depends only on its seed', async (t) => {
  const run = async (seed: number) => gray.run({ ...defaultSettings, seed, peers: 2, seconds: 1 }, () => {})
  const first = await run(1)
  t.strictSame(await run(1), first)
  t.not((await run(2)).trace, first.trace)
})

long('fails if the cluster does not converge', async (t) => {
  const outcome = await gray.run({ ...defaultSettings, peers: 2, seconds: 1, loss: 1 }, () => {})
  t.equal(outcome.isConverged, false)
  t.equal(outcome.faults?.[0]?.convergedMs, null)
  t.notOk('convergedMs' in outcome.figures)
})
