import t from 'tap'
import { compareWithRivals, meetsTarget, type Figure } from '../../../bench/lib/figure.js'
import { sample } from '../../../bench/lib/sample.js'

const figure = (ours: number[], redis: number[]): Figure => ({
  name: 'latency',
  unit: 'ms',
  ours: sample(ours),
  rivals: { redis: sample(redis) },
})

t.test('one outlier does not make a benchmark level', async (t) => {
  t.equal(compareWithRivals(figure([3, 4, 5], [1, 2, 9]))?.result, 'behind')
  t.equal(compareWithRivals(figure([1, 2, 9], [3, 4, 5]))?.result, 'ahead')
  t.equal(compareWithRivals(figure([3, 4, 5], [3, 3.8, 9]))?.result, 'level')
})

t.test('a target applies to the median', async (t) => {
  t.equal(meetsTarget(figure([1, 2, 9], [])), undefined)
  t.equal(meetsTarget({ ...figure([1, 2, 9], []), target: { atMost: 2 } }), true)
  t.equal(meetsTarget({ ...figure([1, 3, 9], []), target: { atMost: 2 } }), false)
})
