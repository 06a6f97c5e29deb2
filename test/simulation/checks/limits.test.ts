import t from 'tap'
import { TrafficLimitsCheck } from '../../../simulation/checks/limits.js'
import { CheckHarness } from '../fixtures/harness.js'

t.test('the datagram size limit does not apply to TCP frames', async (t) => {
  const c = new CheckHarness((context) => new TrafficLimitsCheck(context))
  c.checker.onSend(0, 'datagram', 'liveness', 1_400)
  c.checker.onSend(0, 'stream', 'news', 100_000)
  t.strictSame(c.found, [])
  c.checker.onSend(0, 'datagram', 'liveness', 1_401)
  t.strictSame(c.found, ['datagrams fit'])
})

t.test('traffic over budget is reported once per time window', async (t) => {
  const c = new CheckHarness((context) => new TrafficLimitsCheck(context, { bytesPerSecond: { liveness: 1_000 } }))
  for (c.nowMs = 0; c.nowMs < 10_000; c.nowMs += 100) c.checker.onSend(0, 'datagram', 'liveness', 100)
  t.strictSame(c.found, [])
  for (; c.nowMs < 20_000; c.nowMs += 100) c.checker.onSend(0, 'datagram', 'liveness', 120)
  t.strictSame(c.found, ['traffic within its budget'])
})
