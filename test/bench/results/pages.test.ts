import t from 'tap'
import { summarize } from '../../../bench/lib/sample.js'
import { topics } from '../../../bench/results/notes.js'
import { updateReadmeResults, renderResultsPage } from '../../../bench/results/pages.js'
import { rows } from '../../../bench/results/rows.js'
import type { Result, Results } from '../../../bench/results/stored.js'

const origin: Result = { date: '2026-01-02T03:04:05Z', seconds: 1, commit: 'abc', machine: 'two cores', versions: '' }
const results: Results = {
  events: {
    ...origin,
    figure: { name: '', unit: '1/s', better: 'more', ours: summarize([300]), rivals: { nats: summarize([100]) } },
  },
  'store-get': {
    ...origin,
    figure: { name: '', unit: 'ms', ours: summarize([300]), rivals: { redis: summarize([100]) } },
  },
  locks: { ...origin, failure: 'it crashed' },
}
const readme = 'before\n<!-- figures: written by npm run bench -->\nold\n<!-- end of figures -->\nafter'

t.test('the results page and the README both show wins, losses and failures', async (t) => {
  for (const page of [renderResultsPage(results), updateReadmeResults(readme, results)]) {
    t.match(page, '| 300/s | NATS: 100/s | telepathine, 3× |')
    t.match(page, '| 300 ms | Redis (no persistence): 100 ms | **Redis (no persistence), 3×** |')
  }
  t.match(renderResultsPage(results), '| Redis (fsync always) | not measured: it crashed |')
  t.match(
    updateReadmeResults(readme, { events: { ...origin, failure: 'it crashed' } }),
    '| NATS | not measured: it crashed |',
  )
})

t.test('results have three significant digits, and the README omits their ranges', async (t) => {
  const figure = {
    name: '',
    unit: '1/s',
    ours: summarize([999.7, 231_990, 284_074]),
    rivals: { nats: summarize([0.44]) },
  }
  t.match(renderResultsPage({ events: { ...origin, figure } }), '| 232,000/s (1,000–284,000) | NATS: 0.440/s |')
  t.match(updateReadmeResults(readme, { events: { ...origin, figure } }), '| 232,000/s | NATS: 0.440/s |')
})

/**
 * Renders the results page for a run in which telepathine takes `ms` in every benchmark, and each competing system
 * takes 2 ms.
 */
function pageAt(ms: number): string {
  const all = rows.map(({ id, rival }): [string, Result] => [
    id,
    { ...origin, figure: { name: '', unit: 'ms', ours: summarize([ms]), rivals: { [rival]: summarize([2]) } } },
  ])
  return renderResultsPage(Object.fromEntries(all))
}

t.test('each benchmark that telepathine loses appears under its topic, with its setup and trade-off', async (t) => {
  const sections = pageAt(3).split(/^## /m)
  for (const { id, topic, label, setup, tradeOff } of rows) {
    const section = sections.find((each) => each.startsWith(`${topics[topic]}\n`)) ?? ''
    t.match(section, `| ${label} |`, id)
    for (const note of [setup, tradeOff]) t.equal(section.split(note).length - 1, 1, id)
  }
})

t.test('no trade-off note is shown for a benchmark that telepathine wins or ties', async (t) => {
  for (const page of [pageAt(1), pageAt(2)]) for (const { id, tradeOff } of rows) t.notMatch(page, tradeOff, id)
})

t.test('the results page reports the date, commit and machine of each run', async (t) => {
  t.match(renderResultsPage(results), '\n\n- All rows: 2026-01-02, commit abc; two cores.\n\n')
  const label = rows.find(({ id }) => id === 'locks')?.label
  const reruns: [Partial<Result>, string][] = [
    [{ date: '2026-01-03T00:00:00Z' }, '2026-01-03, commit abc; two cores'],
    [{ commit: 'def' }, '2026-01-02, commit def; two cores'],
    [{ machine: 'four cores' }, '2026-01-02, commit abc; four cores'],
  ]
  for (const [change, run] of reruns) {
    const page = renderResultsPage({ ...results, locks: { ...origin, ...change, failure: 'it crashed' } })
    t.match(page, `- *${label}*: ${run}.\n- All other rows: 2026-01-02, commit abc; two cores.`)
  }
})

t.test('updating README.md replaces only the text between its markers', async (t) => {
  t.match(updateReadmeResults(readme, results), /^before\n<!-- figures.*-->\n\| [^]*\n<!-- end of figures -->\nafter$/)
  t.notMatch(updateReadmeResults(readme, results), 'old')
  t.throws(() => updateReadmeResults('no marks', results), /must have the marks/)
})
