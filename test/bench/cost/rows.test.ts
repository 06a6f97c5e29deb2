import t from 'tap'
import { maxCostRatios } from '../../../bench/cost/ceilings.js'
import { compareCosts } from '../../../bench/cost/rows.js'
import type { Counts } from '../../../bench/cost/workload.js'
import { workloads } from '../../../bench/cost/workloads.js'

const against100 = (...present: Counts[]) => compareCosts({ released: [{ bytes: 100 }], present }, { bytes: 1.05 })

t.test("a cost metric fails if its mean exceeds the released version's by more than the limit", async (t) => {
  t.strictSame(against100({ bytes: 100 }, { bytes: 110 }), [
    { quantity: 'bytes', released: '100', present: '105 (100–110)', ratio: 1.05, ceiling: 1.05, passes: true },
  ])
  t.match(against100({ bytes: 106 }), [{ ratio: 1.06, passes: false }])
})

t.test('a cost metric fails if its measurement or its allowed maximum is missing', async (t) => {
  t.match(against100({}), [{ passes: false }])
  t.match(against100({ bytes: 0 }), [{ passes: false }])
  t.match(compareCosts({ released: [{ bytes: 1 }], present: [{ bytes: 1 }] }), [{ passes: false }])
})

t.test('the cost limits are defined for exactly the workloads that exist', async (t) => {
  t.strictSame(Object.keys(maxCostRatios), Object.keys(workloads))
})
