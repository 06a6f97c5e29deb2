import t from 'tap'
import { getPeerPort } from '../../lib/peer/port.js'
import { type ServiceStats, statsFromAdvert, statsToAdvert, StatsWindow } from '../../lib/work/stats.js'
import { MessageRouter } from '../../lib/work/wire/message-router.js'
import { queuedCrew } from './fixtures/simulated.js'

const slots = { running: 2, waiting: 1 }

t.test('take() reports the call rates and durations since the previous take()', async (t) => {
  const window = new StatsWindow()
  t.ok(window.isEmpty)
  for (let ms = 1; ms <= 100; ms++) window.recordFinished(ms, ms > 90)
  window.refused()
  t.notOk(window.isEmpty)
  const { p50 = 0, p99 = 0, ...rest } = window.take(2_000, slots)
  t.strictSame(rest, { running: 2, waiting: 1, calls: 50, errors: 5, refused: 0.5 })
  t.ok(p50 >= 50 && p50 < 60, `${p50}`)
  t.ok(p99 >= 99 && p99 < 119, `${p99}`)
  t.ok(window.isEmpty)
  t.match(window.take(1_000, slots), { calls: 0, p50: undefined, p99: undefined })
})

t.test('calls are counted even if their durations are outside the histogram range', async (t) => {
  const window = new StatsWindow()
  for (const ms of [0, 0.001, 1e12]) window.recordFinished(ms, false)
  t.match(window.take(1_000, slots), { calls: 3, p50: 0.05, p99: Number })
})

t.test('advertised statistics survive encoding and decoding, and are limited in size', async (t) => {
  const stats: ServiceStats = { running: 1, waiting: 2, calls: 3, errors: 4, refused: 5, p50: 6, p99: undefined }
  t.strictSame(statsFromAdvert(statsToAdvert(new Map([['sum', stats]]))), new Map([['sum', stats]]))
  const many = new Map(Array.from({ length: 100 }, (_, i) => [`${i}${'x'.repeat(500)}`, stats]))
  t.ok(JSON.stringify(statsToAdvert(many)).length < 16_384)
})

t.test('malformed statistics are ignored', async (t) => {
  for (const bad of [undefined, null, 1, 'x', {}, [1], [[1, 2]], [[]]]) t.equal(statsFromAdvert(bad).size, 0)
  t.match(statsFromAdvert([['a', -1, 'x', Infinity]]).get('a'), { running: 0, waiting: 0, calls: 0, p50: undefined })
})

t.test("a worker's advertised statistics include durable jobs", async (t) => {
  const { crew, sim } = await queuedCrew(2)
  crew.work(1).serve(
    'mail',
    (n: number) => {
      if (n % 2 === 1) throw new Error('refused')
    },
    { durable: true },
  )
  for (let n = 0; n < 120; n++) {
    void crew.work(0).enqueue('mail', n, { attempts: 1 })
    await sim.run(100)
  }
  const { stats } = getPeerPort(crew.peer(0))
    .getInstance(MessageRouter)!
    .registry.summary()
    .find(({ service }) => service === 'mail')!
  t.strictSame([Math.round(stats!.calls), Math.round(stats!.errors)], [10, 5])
})
