import t from 'tap'
import { overload } from '../../../simulation/scenarios/overload.js'

t.test('without packet loss, the reported traffic overhead matches the bytes that were actually sent', async (t) => {
  const [peers, seconds, valueBytes] = [3, 2, 1_000]
  const { figures } = overload.run({ seed: 1, peers, seconds, loss: 0 }, () => {})
  const sentBytes =
    (Number(figures.newsBytesPerPeerPerSecond) + Number(figures.repairBytesPerPeerPerSecond)) * peers * seconds
  const expected = sentBytes / (Number(figures.accepted) * valueBytes * (peers - 1))
  const moved = Number(figures.movedPerNewByte)
  t.ok(Math.abs(moved / expected - 1) < 0.05, `${moved}, expected about ${expected}`)
})

t.test('link bandwidth limits the rate at which updates reach other peers', async (t) => {
  // Each peer writes 100 values of 1 kB per second, but its link can deliver only 69 per second to its 29 readers.
  const { figures, isConverged } = overload.run({ seed: 1, peers: 30, seconds: 0.2, loss: 0 }, () => {})
  const spread = Number(figures.spreadPerPeerPerSecond)
  t.ok(spread < 75, `${spread} updates a second`)
  t.ok(isConverged)
})
