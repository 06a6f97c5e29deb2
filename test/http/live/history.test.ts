import t from 'tap'
import { MetricsHistory } from '../../../lib/http/live/history.js'
import { sampleFields, maxSamples } from '../../../lib/http/live/protocol.js'
import { fakePort } from './fixtures/port.js'

/** Creates a `MetricsHistory` for a fake peer, and returns it with that peer's traffic counters. */
function historyFor() {
  const fake = fakePort({ 'a:1': {}, 'b:1': {} })
  const traffic = () => ({ messages: 0, bytes: 0 })
  const work = fake.port.counters.frames.sent
  const sent = { news: traffic(), repair: traffic(), liveness: traffic() }
  Object.assign(fake.port.state.view, { stats: { sent } })
  const history = new MetricsHistory({ port: fake.port, firstSeen: () => 1_000 })
  const take = () => {
    const sample = history.sample()
    return Object.fromEntries(sampleFields.map((field, i) => [field, sample[i]]))
  }
  return { ...fake, sent, work, history, take }
}

t.test('rates cover the time since the previous sample', async (t) => {
  const { pass, sent, work, take } = historyFor()
  Object.assign(sent.news, { messages: 10, bytes: 4_000 })
  Object.assign(work, { messages: 20, bytes: 200 })
  pass(2_000)
  t.match(take(), { at: 2_000, news: 2_000, repair: 0, liveness: 0, work: 100, messages: 15, alive: 2, dead: 0 })
  pass(1_000)
  t.match(take(), { at: 3_000, news: 0, work: 0, messages: 0 })
})

t.test('replication lag excludes values that were written before the writer was discovered', async (t) => {
  const { pass, history, take } = historyFor()
  pass(2_000)
  t.match(take(), { arrivals: 0, lag50: null, lag99: null })
  history.recordArrival('b:1', 999)
  for (let ms = 1; ms <= 100; ms++) history.recordArrival('b:1', 2_000 - ms)
  history.recordArrival('b:1', 5_000)
  pass(1_000)
  t.match(take(), { arrivals: 101, lag50: 50, lag99: 99 }, 'a clock that is ahead causes no negative lag')
  for (let i = 0; i < 10_000; i++) history.recordArrival('b:1', 2_990)
  pass(1_000)
  t.match(take(), { arrivals: 10_000, lag50: 10, lag99: 10 })
})

t.test('the history has a bounded number of samples', async (t) => {
  const { pass, history, take } = historyFor()
  for (let i = 0; i < maxSamples + 5; i++) {
    pass(2_000)
    take()
  }
  t.equal(history.samples.length, maxSamples)
  t.equal(history.samples[0]?.[0], 12_000)
})
