import t from 'tap'
import { type Incarnation, MessageModel } from '../../../bench/endurance/messages.js'

/**
 * Runs the message model on a joining peer that receives the event numbers in `heard`, and returns the number of
 * violations and allowed gaps. The sender publishes one event per second, from 1 s to 40 s, each with a TTL of 20 s.
 */
function judge(heard: number[], startedAt = 25_000, joinedAt = startedAt + 500) {
  const saidAt = Array.from({ length: 40 }, (_, i) => (i + 1) * 1_000)
  const sender: Incarnation = { serial: 0, name: 'a', startedAt: 0, joinedAt: 0, saidAt, latest: new Map() }
  const newcomer: Incarnation = { serial: 1, name: 'b', startedAt, joinedAt, saidAt: [], latest: new Map() }
  let differences = 0
  const model = new MessageModel([sender, newcomer], () => differences++)
  for (const serial of heard) model.observe(newcomer, { kind: 'heard', sender: 0, serial, isIntact: true })
  return { differences, gaps: model.counts['gaps of newcomers'] }
}

t.test('a joining peer may skip events that expired before it joined, and the gaps are counted', async (t) => {
  t.strictSame(judge([4, 5, 6]), { differences: 0, gaps: 0 })
  t.strictSame(judge([4, 6, 7]), { differences: 0, gaps: 1 })
})

const faults = {
  'skips an event that expired only after it joined': judge([5, 7]),
  'skips both an expired event and one that expired only after it joined': judge([4, 7]),
  'joins slowly and skips an event that was recent when it started': judge([15, 17], 25_000, 40_000),
  'receives an expiring event twice': judge([4, 4]),
  'receives expiring events out of order': judge([4, 3]),
  'starts receiving events too late': judge([17]),
}

for (const [fault, judged] of Object.entries(faults)) {
  t.test(`the model flags a joining peer that ${fault}`, async (t) => {
    t.strictSame(judged, { differences: 1, gaps: 0 })
  })
}
