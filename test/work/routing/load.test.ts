import t from 'tap'
import { LoadEstimate } from '../../../lib/work/routing/load.js'

t.test("a worker's estimated load is its latest reported load plus the calls sent to it since", async (t) => {
  const load = new LoadEstimate()
  t.equal(load.inflight, 0)
  load.report(5, 10)
  load.recordCallSent()
  load.recordCallSent()
  t.equal(load.inflight, 12)
  load.report(4, 100)
  t.equal(load.inflight, 12, 'gossip older than the last reply is ignored')
  load.report(6, 3)
  t.equal(load.inflight, 3)
})

t.test("a worker's estimated load is at least the number of calls this caller has in flight to it", async (t) => {
  const load = new LoadEstimate()
  for (let i = 0; i < 5; i++) load.recordCallSent()
  load.report(1, 0)
  t.equal(load.inflight, 5)
  load.recordCallEnded()
  t.equal(load.inflight, 4)
})

t.test('accepts load reports with lower sequence numbers after the worker restarts', async (t) => {
  const load = new LoadEstimate()
  load.report(900, 50)
  load.reset()
  load.report(1, 7)
  t.equal(load.inflight, 7)
})

t.test('orders load reports correctly when the 32-bit sequence number in replies wraps around', async (t) => {
  const load = new LoadEstimate()
  load.report(2 ** 32 - 1, 1)
  load.report(0, 2)
  t.equal(load.inflight, 2)
  load.report(2 ** 32 + 5, 3)
  load.report(4, 100)
  t.equal(load.inflight, 3, 'an advert has the whole stamp')
  load.report(6, 4)
  t.equal(load.inflight, 4)
})
