import t from 'tap'
import { compareWithRivals, reasonOf, type Figure } from '../../../bench/lib/figure.js'
import { sample } from '../../../bench/lib/sample.js'

const figure = (ours: number[], redis: number[]): Figure => ({
  name: 'latency',
  unit: 'ms',
  ours: sample(ours),
  rivals: { redis: sample(redis) },
  reason: 'it stores more',
})

t.test('one outlier does not make a benchmark level', async (t) => {
  t.equal(compareWithRivals(figure([3, 4, 5], [1, 2, 9]))?.result, 'behind')
  t.equal(compareWithRivals(figure([1, 2, 9], [3, 4, 5]))?.result, 'ahead')
  t.equal(compareWithRivals(figure([3, 4, 5], [3, 3.8, 9]))?.result, 'level')
})

t.test('a figure gives its reason only if a rival wins or its target is missed', async (t) => {
  t.equal(reasonOf(figure([1], [2])), undefined)
  t.equal(reasonOf(figure([2], [1])), 'it stores more')
  t.equal(reasonOf({ ...figure([1], [2]), target: { atMost: 0.5 } }), 'it stores more')
})
