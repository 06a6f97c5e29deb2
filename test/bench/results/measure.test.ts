import sinon from 'sinon'
import t from 'tap'
import { summarize } from '../../../bench/lib/sample.js'
import { groupRows, measureGroup, extractOutcome } from '../../../bench/results/measure.js'
import { renderResultsPage } from '../../../bench/results/pages.js'
import { rows, type Row } from '../../../bench/results/rows.js'

const row: Row = { id: 'row', words: '', rival: 'redis', script: 'join', part: 'silent', differs: '', buys: '' }
const figure = { id: 'silent', name: 'time', unit: 'ms', ours: summarize([1]) }

t.test('rows share a run if they have the same script and part, whatever their rivals', async (t) => {
  const others: Row[] = [
    { ...row, id: 'part', part: 'listening' },
    { ...row, id: 'rival', rival: 'nats' },
    { ...row, id: 'script', script: 'events' },
  ]
  const groups = groupRows([row, ...others]).map((group) => group.map(({ id }) => id))
  t.strictSame(groups, [['row', 'rival'], ['part'], ['script']])
})

t.test('each row has an id and a label of its own', async (t) => {
  for (const key of ['id', 'label'] as const) t.equal(new Set(rows.map((each) => each[key])).size, rows.length, key)
})

t.test('a rival that fails costs no row of another rival in its run', async (t) => {
  const output = [{ ...figure, rivals: { redis: summarize([2]) }, gaveUp: { nats: 'too slow' } }]
  t.strictSame(extractOutcome(row, output).figure?.rivals, { redis: summarize([2]) })
  t.strictSame(extractOutcome({ ...row, rival: 'nats' }, output), { failure: 'the rival: too slow' })
})

t.test('a row has a figure only if both sides were measured', async (t) => {
  const rivals = { redis: summarize([2]), nats: summarize([3]) }
  t.strictSame(extractOutcome(row, [{ ...figure, rivals }]).figure?.rivals, { redis: summarize([2]) })
  t.strictSame(extractOutcome(row, [{ ...figure, gaveUp: { redis: 'too slow' } }]), { failure: 'the rival: too slow' })
  t.strictSame(extractOutcome(row, [{ ...figure, id: 'other', rivals }]), { failure: 'the script has no such figure' })
  t.strictSame(extractOutcome(row, 'it crashed'), { failure: 'it crashed' })
})

for (const [id, note] of [
  ['deaf', '| Serf | not measured: its firewall needs root |'],
  ['narrow', '| Raw TCP | not measured: its link needs root |'],
] as const) {
  t.test(`without root, the row ${id} is left out with a note`, { skip: !process.getuid }, async (t) => {
    const getuid = sinon.stub(process, 'getuid').returns(1_000)
    const measuring = measureGroup([rows.find((each) => each.id === id)], 'abc', [])
    getuid.restore()
    const results = await measuring
    t.ok(results[id].isLeftOut)
    t.match(renderResultsPage(results), note)
  })
}
