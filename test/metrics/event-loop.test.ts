import sinon from 'sinon'
import t from 'tap'
import type { Quantiles, SummaryFamily } from '../../lib/metrics/families.js'
import { EventLoopMonitor } from '../../lib/metrics/event-loop.js'
import { until } from '../fixtures/until.js'

function quantilesOf(loop: EventLoopMonitor): Quantiles {
  const [[, quantiles]] = (loop.families[0] as SummaryFamily).read() as [readonly [object, Quantiles]]
  if (quantiles === undefined) throw new Error('no quantiles')
  return quantiles
}

/** Blocks the event loop. */
function stall(ms: number): void {
  for (const end = performance.now() + ms; performance.now() < end;);
}

const rounds = (n: number): Promise<void> =>
  new Promise((resolve) => {
    const immediate = (left: number): unknown => (left === 0 ? resolve() : setImmediate(() => immediate(left - 1)))
    immediate(n)
  })

t.test('blocking the event loop raises the maximum delay metric, and the totals never decrease', async (t) => {
  const clock = sinon.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
  const loop = new EventLoopMonitor()
  t.teardown(() => {
    loop.stop()
    clock.restore()
  })
  t.match(quantilesOf(loop), { count: 0, sum: 0 })
  loop.start()
  await until(() => quantilesOf(loop).count > 0)
  stall(150)
  await until(() => (quantilesOf(loop).quantiles.get(1) ?? 0) > 0.1)
  const before = quantilesOf(loop)
  t.ok(before.sum > 0.1)
  t.ok((before.quantiles.get(0.5) ?? NaN) <= (before.quantiles.get(1) ?? NaN))
  clock.tick(30_000)
  t.ok((quantilesOf(loop).quantiles.get(1) ?? 0) > 0.1, 'quantiles cover the previous window')
  t.ok(quantilesOf(loop).count >= before.count && quantilesOf(loop).sum >= before.sum, 'totals never fall')
  await rounds(10)
  clock.tick(30_000)
  t.ok(quantilesOf(loop).sum >= before.sum)
  const active = loop.families[1]
  t.ok(active?.type === 'counter' && [...active.read()].every(([, seconds]) => seconds > 0.1))
})

t.test('a stall is recorded even if it occurs just before or after a new measurement window starts', async (t) => {
  const clock = sinon.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
  t.teardown(() => clock.restore())
  for (const steps of [
    [() => stall(120), () => clock.tick(30_000)],
    [() => clock.tick(30_000), () => stall(120)],
  ]) {
    const loop = new EventLoopMonitor()
    t.teardown(() => loop.stop())
    loop.start()
    await until(() => quantilesOf(loop).count > 0)
    for (const step of steps) step()
    await t.resolves(until(() => (quantilesOf(loop).quantiles.get(1) ?? 0) > 0.09))
  }
})
