import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { FlowControl } from '../../../lib/gossip/replication/flow.js'
import type { Telepathine } from '../../../lib/index.js'
import { Simulation } from '../../../simulation/index.js'
import { assertProperty } from '../../fixtures/holds.js'
import { long } from '../../fixtures/long.js'
import { Cluster, type Peer } from '../fixtures/cluster.js'

const minRate = 4 << 10
const maxRate = 512 << 20
const rateFirst = 128 << 20

const mega = 1 << 20

/**
 * Returns a `FlowControl` for a writer that has been sending at `bytesPerSecond`. Version 2 of its log was sent 1.5
 * seconds before `now`.
 */
const sending = (bytesPerSecond: number, now = 10_000): FlowControl => {
  const flow = new FlowControl()
  flow.recordSentVersion(1, now - 3_000)
  flow.recordSentVersion(2, now - 1_500)
  flow.spend(2 * bytesPerSecond, now)
  return flow
}

/** Records two receipts from each reader in `partners`, half a second apart, that acknowledge only version 1. */
const hearsBehind = (flow: FlowControl, partners: readonly string[], now = 10_000): void => {
  for (const at of [now, now + 500]) for (const partner of partners) flow.recordReceipt(partner, 1, at)
}

/** Returns a `FlowControl` whose rate limit was cut at about time 0, to three quarters of `bytesPerSecond`. */
const slowed = (bytesPerSecond: number): FlowControl => {
  const flow = sending(bytesPerSecond * Math.exp(0.25), -500)
  hearsBehind(flow, ['a'], -500)
  return flow
}

const about = (actual: number, expected: number): boolean => Math.abs(actual - expected) <= expected / 1_000 + 1

t.test('the rate limit drops after two receipts in a row show that readers lag by more than 1 s', async (t) => {
  const flow = sending(10 * mega)
  flow.recordReceipt('a', 1, 10_000)
  t.ok(flow.rate >= rateFirst, 'one report can be chance')
  flow.recordReceipt('a', 1, 10_400)
  t.ok(flow.rate >= rateFirst, 'too soon for the next adjustment')
  flow.recordReceipt('a', 1, 10_500)
  t.ok(about(flow.rate, 7.5 * mega * Math.exp(-0.25)), String(flow.rate / mega))
})

t.test('one slow reader among several does not lower the rate limit', async (t) => {
  for (const others of [['b', 'c'], ['b']]) {
    const flow = sending(10 * mega)
    for (let now = 10_000; now <= 12_000; now += 500) {
      for (const other of others) flow.recordReceipt(other, 2, now)
      flow.recordReceipt('a', 1, now)
    }
    t.ok(flow.rate >= rateFirst)
  }
  const young = new FlowControl()
  young.recordSentVersion(1, 9_500)
  young.spend(mega, 10_000)
  for (const at of [10_000, 10_400]) young.recordReceipt('a', 0, at)
  t.ok(young.rate >= rateFirst, 'the missing update is less than a second old')
})

t.test('receipts do not change the rate limit of an idle writer', async (t) => {
  const flow = slowed(10 * mega)
  const { rate } = flow
  t.ok(flow.isIdle(60_000))
  flow.recordReceipt('a', 2, 60_000)
  t.equal(flow.rate, rate)
})

t.test('a lagging reader lowers the rate limit, even if old receipts show that others kept up', async (t) => {
  const flow = sending(10 * mega)
  for (const other of ['b', 'c', 'd']) flow.recordReceipt(other, 2, 6_000)
  hearsBehind(flow, ['a'])
  t.ok(flow.rate < 10 * mega)
})

t.test('each increase of the rate limit is twice the previous one, until readers fall behind', async (t) => {
  const flow = slowed(10 * mega)
  const { rate } = flow
  const grown = [1, 2, 3].map((i) => {
    flow.recordReceipt('a', 2, i * 500)
    return flow.rate - rate
  })
  t.same(grown, [8 << 10, 24 << 10, 56 << 10])
  hearsBehind(flow, ['a'], 2_000)
  flow.recordReceipt('a', 2, 3_000)
  const after = flow.rate
  flow.recordReceipt('a', 2, 3_500)
  t.equal(flow.rate - after, 16 << 10, 'the second step')
})

t.test('a writer that sends little is not slowed down, however far a reader lags', async (t) => {
  const flow = sending(1_000)
  for (let i = 0; i < 10; i++) hearsBehind(flow, ['a'], 10_000 + i * 1_000)
  t.ok(flow.rate >= rateFirst)
})

t.test('the rate limit stays between its minimum and maximum', async (t) => {
  const flow = sending(mega)
  for (let now = 10_000; now < 40_000; now += 500) {
    flow.spend(mega, now)
    flow.recordReceipt('a', 1, now)
  }
  t.equal(flow.rate, minRate)
  for (let now = 40_000; now < 80_000; now += 500) {
    flow.spend(mega, now)
    flow.recordReceipt('a', 2, now)
  }
  t.equal(flow.rate, maxRate)
})

t.test("a peer whose rate limit has never dropped does not adopt a slower peer's limit", async (t) => {
  const [fresh, tested] = [new FlowControl(), slowed(10 * mega)]
  const { rate } = tested
  tested.share(0, fresh.rate, 60_000)
  t.equal(tested.rate, rate, 'an untested rate is not shared')
  fresh.share(0, rate, 60_000)
  t.equal(fresh.rate, rateFirst)
})

t.test('two peers split their combined rate limit according to how much each writes', async () => {
  const bytes = fc.integer({ min: 10_000, max: 100 * mega })
  assertProperty(
    fc.property(bytes, bytes, bytes, bytes, (beforeA, beforeB, madeA, madeB) => {
      const [a, b] = [slowed(beforeA), slowed(beforeB)]
      const now = 60_000
      a.recordWrite(madeA, now)
      b.recordWrite(madeB, now)
      const [demandA, demandB, rateA, rateB] = [a.demand(now), b.demand(now), a.rate, b.rate]
      const total = rateA + rateB
      a.share(demandB, rateB, now)
      b.share(demandA, rateA, now)
      const least = Math.max(minRate, total / 16)
      assert.ok(a.rate >= least && b.rate >= least, 'each keeps a minimum')
      const above = a.rate + b.rate - total
      assert.ok(above > -1 && above <= (a.rate === least || b.rate === least ? least : 0) + 1, 'the total stays')
      if (demandA + demandB <= total) assert.ok(a.rate >= demandA && b.rate >= demandB, 'demand is met')
      else
        for (const [flow, demand] of [
          [a, demandA],
          [b, demandB],
        ] as const)
          assert.ok(flow.rate >= Math.min(demand, total / 2) - 1, 'each can use half')
    }),
    500,
  )
})

t.test("after the rate limit drops, another peer's higher limit cannot raise it for five seconds", async (t) => {
  const flow = slowed(10 * mega)
  const { rate } = flow
  flow.share(0, 100 * mega, 4_999)
  t.equal(flow.rate, rate)
  flow.share(0, 100 * mega, 5_000)
  t.ok(flow.rate > rate)
})

t.test('the estimated write rate decays exponentially over time', async (t) => {
  const flow = new FlowControl()
  flow.recordWrite(2_000, 0)
  t.equal(flow.demand(0), 1_000)
  t.ok(Math.abs(flow.demand(2_000) - 1_000 / Math.E) < 0.001)
  t.ok(flow.demand(60_000) < 1e-6)
})

t.test('the estimated write rate converges to the actual rate of a steady stream of writes', async (t) => {
  const flow = new FlowControl()
  for (let now = 0; now <= 20_000; now += 10) flow.recordWrite(1_000, now)
  t.ok(Math.abs(flow.demand(20_000) - 100_000) < 2_000, String(flow.demand(20_000)))
})

t.test('the bytes sent exceed the rate limit by at most the burst size plus one message', async () => {
  const sends = fc.array(fc.record({ after: fc.nat(300), bytes: fc.integer({ min: 1, max: 16_384 }) }), {
    maxLength: 300,
    size: 'max',
  })
  assertProperty(
    fc.property(sends, fc.integer({ min: 10_000, max: 4 * mega }), (sends, bytesPerSecond) => {
      const flow = slowed(bytesPerSecond)
      const burst = Math.max(16 << 10, flow.rate / 10)
      let now = 1_000
      let sent = 0
      flow.getAvailableBytes(now)
      for (const { after, bytes } of sends) {
        now += after
        if (flow.getAvailableBytes(now) <= 0) continue
        flow.spend(bytes, now)
        sent += bytes
      }
      assert.ok(sent <= burst + (flow.rate * (now - 1_000)) / 1_000 + 16_384)
    }),
  )
})

t.test('readyAt() returns the time at which the rate limit allows sending again', async (t) => {
  const flow = slowed(5_000)
  const allowed = flow.getAvailableBytes(1_000)
  t.equal(flow.readyAt(1_000), 1_000)
  flow.spend(allowed + minRate / 2, 1_000)
  t.equal(flow.readyAt(1_000), 1_500)
  t.equal(flow.readyAt(1_400), 1_500, 'the time does not change while waiting')
  t.ok(flow.getAvailableBytes(1_499) <= 0)
  t.ok(flow.getAvailableBytes(1_501) > 0)
  t.equal(flow.readyAt(1_501), 1_501)
})

t.test('the rate limit delays sending only briefly after a very large message', async (t) => {
  const flow = slowed(5_000)
  flow.getAvailableBytes(1_000)
  flow.spend(100 * mega, 1_000)
  t.equal(flow.readyAt(1_000), 5_000)
})

t.test("messageBytes() returns the requested size, capped at the rate limiter's burst size", async (t) => {
  t.equal(slowed(5_000).getMaxMessageBytes(60 << 10), 16 << 10)
  t.equal(new FlowControl().getMaxMessageBytes(60 << 10), 60 << 10)
})

t.test("backlogBudget() allows one second's worth of data, up to the given maximum", async (t) => {
  t.ok(about(slowed(10 * mega).getBacklogLimit(100 * mega), 7.5 * mega))
  t.equal(slowed(10 * mega).getBacklogLimit(mega), mega)
  t.equal(slowed(5_000).getBacklogLimit(mega), 16 << 10)
})

t.test('an excessive rate limit reported by another peer is capped at the maximum', async (t) => {
  const [flow, honest] = [new FlowControl(), new FlowControl()]
  flow.share(0, Number.MAX_SAFE_INTEGER, 0)
  honest.share(0, maxRate, 0)
  t.equal(flow.rate, honest.rate)
  flow.share(Number.MAX_SAFE_INTEGER, 1, 0)
  t.ok(flow.rate >= minRate)
})

t.test('lagMs() returns the age of the oldest update that any reader was recently missing', async (t) => {
  const flow = sending(10 * mega)
  t.equal(flow.lagMs(10_000), 0)
  flow.recordReceipt('a', 2, 10_000)
  t.equal(flow.lagMs(10_000), 0, 'it lacks nothing')
  flow.recordReceipt('b', 1, 10_000)
  t.equal(flow.lagMs(10_000), 1_500)
  flow.recordReceipt('c', 0, 10_000)
  t.equal(flow.lagMs(10_000), 3_000)
  flow.recordReceipt('c', 2, 10_100)
  t.equal(flow.lagMs(10_100), 1_500)
  t.equal(flow.lagMs(13_050), 0)
})

t.test("a writer's rate limit recovers after congestion, even if the writer still has a backlog", async (t) => {
  const cluster = Cluster.formed(2)
  const [writer] = cluster.peers as [Peer]
  const rateAfter = (streamBytesPerMs: number, ms: number): number => {
    cluster.streamBytesPerMs = streamBytesPerMs
    for (let i = 0, until = cluster.now + ms; cluster.now < until; cluster.run(50)) {
      // Keep a constant backlog of three seconds of writes.
      const { maxBytesPerSecond } = writer.gossip.view.stats
      while (writer.gossip.view.stats.pendingBytes < Math.min(3 * maxBytesPerSecond, 600_000)) {
        writer.gossip.say('event', new Uint8Array(5_000 + (i++ % 2)), 60_000, 'immediate', cluster.now)
      }
      writer.tick()
    }
    return writer.gossip.view.stats.maxBytesPerSecond
  }
  const congested = rateAfter(50, 13_000)
  t.ok(congested < 100_000, `${congested} bytes a second`)
  t.ok(rateAfter(2_000, 15_000) > 1_000_000)
})

long('a writer on a slow link does not lower the rate of other writers', async (t) => {
  const sim = new Simulation({ peers: 4 })
  const [slow, writer, reader] = sim.peers as [Telepathine, Telepathine, Telepathine]
  await sim.run(3_000)
  sim.network.throttle(0, { sendBytesPerSecond: 50_000 })
  slow.every(100, () => slow.say('report', 'x'.repeat(4_000)))
  await sim.run(20_000)
  let heard = 0
  reader.hear('burst', () => heard++)
  for (let i = 0; i < 100; i++) writer.say('burst', 'x'.repeat(10_000))
  await sim.run(200)
  t.equal(heard, 100)
})
