import sinon from 'sinon'
import t from 'tap'
import { summarize } from '../../../bench/lib/sample.js'
import { groupRows, measureGroup, extractOutcome, selectRows } from '../../../bench/results/measure.js'
import { renderResultsPage } from '../../../bench/results/pages.js'
import { rows, type Row } from '../../../bench/results/rows.js'

const row: Row = { id: 'row', words: '', rival: 'redis', script: 'join', part: 'silent', differs: '', buys: '' }
const figure = { id: 'silent', name: 'time', unit: 'ms', ours: summarize([1]) }

t.test('comparisons that use the same part of the same benchmark script share one run', async (t) => {
  const others: Row[] = [
    { ...row, id: 'part', part: 'listening' },
    { ...row, id: 'rival', rival: 'nats' },
    { ...row, id: 'script', script: 'events' },
  ]
  const groups = groupRows([row, ...others]).map((group) => group.map(({ id }) => id))
  t.strictSame(groups, [['row', 'rival'], ['part'], ['script']])
})

t.test("a script's name selects all of its rows, unless a row has the same name", async (t) => {
  const all = [row, { ...row, id: 'second' }, ...['calls', 'call'].map((id) => ({ ...row, id, script: 'calls' }))]
  const select = (...names: string[]): string[] => selectRows(all, names).selected.map(({ id }) => id)
  t.strictSame(select('second', 'join'), ['row', 'second'])
  t.strictSame(select('calls'), ['calls'])
  t.strictSame(selectRows(all, ['join', 'typo', 'call']).unknown, ['typo'])
})

t.test('each row of the results table has a unique ID and label', async (t) => {
  for (const key of ['id', 'label'] as const) t.equal(new Set(rows.map((each) => each[key])).size, rows.length, key)
})

t.test('if one competing system fails, the other comparisons in the same run keep their results', async (t) => {
  const output = [{ ...figure, rivals: { redis: summarize([2]) }, gaveUp: { nats: 'too slow' } }]
  t.strictSame(extractOutcome(row, output).figure?.rivals, { redis: summarize([2]) })
  t.strictSame(extractOutcome({ ...row, rival: 'nats' }, output), { failure: 'the rival: too slow' })
})

t.test('a comparison has a result only if both telepathine and the other system were measured', async (t) => {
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
  t.test(`without root privileges, the "${id}" benchmark is skipped`, { skip: !process.getuid }, async (t) => {
    const getuid = sinon.stub(process, 'getuid').returns(1_000)
    const measuring = measureGroup([rows.find((each) => each.id === id)], 'abc', [])
    getuid.restore()
    const results = await measuring
    t.ok(results[id].isLeftOut)
    t.match(renderResultsPage(results), note)
  })
}
