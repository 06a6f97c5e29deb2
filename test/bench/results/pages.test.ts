import t from 'tap'
import { sample } from '../../../bench/lib/sample.js'
import { withFigures, writePage } from '../../../bench/results/pages.js'
import { rows } from '../../../bench/results/rows.js'
import type { Result, Results } from '../../../bench/results/stored.js'

const origin: Result = { date: '2026-01-02T03:04:05Z', seconds: 1, commit: 'abc', machine: 'two cores', versions: '' }
const results: Results = {
  events: {
    ...origin,
    load: { average: 0.4, busy: [1, 2] },
    figure: { name: '', unit: '1/s', better: 'more', ours: sample([300]), rivals: { nats: sample([100]) } },
  },
  'store-get': { ...origin, figure: { name: '', unit: 'ms', ours: sample([300]), rivals: { redis: sample([100]) } } },
  locks: { ...origin, failure: 'it crashed' },
}
const readme = 'before\n<!-- figures: written by npm run bench -->\nold\n<!-- end of figures -->\nafter'

t.test('both pages show wins, losses and failures', async (t) => {
  for (const page of [writePage(results), withFigures(readme, results)]) {
    t.match(page, '| 300 a second | NATS: 100 a second | telepathine, 3× |')
    t.match(page, '| 300 ms | Redis: 100 ms | **Redis, 3×** |')
  }
  t.match(writePage(results), '| Redis on disk | not measured: it crashed |')
  t.match(withFigures(readme, { events: { ...origin, failure: 'it crashed' } }), '| NATS | not measured: it crashed |')
  t.match(writePage(results), 'Of all 2 measured rows, telepathine wins 1, is level in 0 and loses 1.')
})

t.test('each row says what the difference buys when it is lost, and only then', async (t) => {
  for (const { id, words, rival, buys } of rows) {
    const pageAt = (ms: number): string =>
      writePage({
        [id]: { ...origin, figure: { name: '', unit: 'ms', ours: sample([ms]), rivals: { [rival]: sample([2]) } } },
      })
    t.match(buys, /\bbuys\b/, id)
    t.match(pageAt(3), `## What the losses buy\n\n- **${words}.** ${buys}\n`, id)
    for (const ms of [1, 2]) t.notMatch(pageAt(ms), buys, id)
  }
})

t.test('rows that share a note stand under the name of their group', async (t) => {
  const lost = rows.map(({ id, rival }): [string, Result] => [
    id,
    { ...origin, figure: { name: '', unit: 'ms', ours: sample([3]), rivals: { [rival]: sample([2]) } } },
  ])
  t.equal(writePage(Object.fromEntries(lost)).split('\n- **Keyv on PostgreSQL.** ').length - 1, 2)
})

t.test('the method has the load, and names rows of another commit', async (t) => {
  t.match(writePage(results), '| 2026-01-02 03:04 | 0.4 | 1 %, 2 % |')
  t.match(writePage(results), '- All rows: commit abc; two cores.')
  const mixed = writePage({ ...results, locks: { ...origin, commit: 'def', failure: 'it crashed' } })
  t.match(mixed, '- `events`, `store-get`: commit abc; two cores.\n- `locks`: commit def; two cores.')
})

t.test('the figures replace only the text between the marks of README.md', async (t) => {
  t.match(withFigures(readme, results), /^before\n<!-- figures.*-->\n\| [^]*\n<!-- end of figures -->\nafter$/)
  t.notMatch(withFigures(readme, results), 'old')
  t.throws(() => withFigures('no marks', results), /must have the marks/)
})
