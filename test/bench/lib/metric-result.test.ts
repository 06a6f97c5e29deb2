import t from 'tap'
import { compareWithAlternatives, meetsTarget, type MetricResult } from '../../../bench/lib/metric-result.js'
import { summarize } from '../../../bench/lib/sample.js'

const figure = (ours: number[], redis: number[]): MetricResult => ({
  name: 'latency',
  unit: 'ms',
  ours: summarize(ours),
  rivals: { redis: summarize(redis) },
})

t.test('a single outlier does not turn a benchmark win or loss into a tie', async (t) => {
  t.equal(compareWithAlternatives(figure([3, 4, 5], [1, 2, 9]))?.result, 'behind')
  t.equal(compareWithAlternatives(figure([1, 2, 9], [3, 4, 5]))?.result, 'ahead')
  t.equal(compareWithAlternatives(figure([3, 4, 5], [3, 3.8, 9]))?.result, 'level')
})

t.test('a benchmark target is checked against the median result', async (t) => {
  t.equal(meetsTarget(figure([1, 2, 9], [])), undefined)
  t.equal(meetsTarget({ ...figure([1, 2, 9], []), target: { atMost: 2 } }), true)
  t.equal(meetsTarget({ ...figure([1, 3, 9], []), target: { atMost: 2 } }), false)
})
