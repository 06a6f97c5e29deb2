import t from 'tap'
import { sample } from '../../../bench/lib/sample.js'
import { groupsOf, outcomeOf } from '../../../bench/results/measure.js'
import { rows, type Row } from '../../../bench/results/rows.js'

const row: Row = { id: 'row', words: '', rival: 'redis', script: 'join', part: 'silent', differs: '' }
const figure = { id: 'silent', name: 'time', unit: 'ms', ours: sample([1]) }

t.test('rows share a run only if they have the same part and rival', async (t) => {
  const groups = groupsOf(rows).map((group) => group.map(({ id }) => id))
  t.strictSame(
    groups.filter((ids) => ids.length > 1),
    [
      ['call', 'calls'],
      ['pg-jobs', 'pg-batches'],
    ],
  )
  t.equal(new Set(groups.flat()).size, rows.length)
})

t.test('a row has a figure only if both sides were measured', async (t) => {
  const rivals = { redis: sample([2]), nats: sample([3]) }
  t.strictSame(outcomeOf(row, [{ ...figure, rivals }]).figure?.rivals, { redis: sample([2]) })
  t.strictSame(outcomeOf(row, [{ ...figure, gaveUp: { redis: 'too slow' } }]), { failure: 'the rival: too slow' })
  t.strictSame(outcomeOf(row, [{ ...figure, id: 'other', rivals }]), { failure: 'the script has no such figure' })
  t.strictSame(outcomeOf(row, 'it crashed'), { failure: 'it crashed' })
})
