import { readFileSync } from 'node:fs'
import t from 'tap'
import { reasonOf } from '../bench/lib/figure.js'
import { writePage, type Results } from '../bench/lib/page.js'
import { withFigures } from '../bench/lib/readme.js'
import { readPage } from './fixtures/markdown.js'
import { brokenLinks } from './fixtures/pages.js'

const readme = readPage('README.md')
const stored = JSON.parse(readFileSync(new URL('../bench/results.json', import.meta.url), 'utf8')) as Results

t.test('README.md has the commands for the demo and the tests', async (t) => {
  for (const command of ['npm install && npm start', 'npm install && npm test']) {
    t.ok(readme.text.split('\n').includes(command), command)
  }
})

t.test('all links of README.md lead somewhere', async (t) => {
  t.ok(readme.links.length >= 20)
  t.strictSame(brokenLinks('README.md'), [])
})

t.test('README.md and bench/RESULTS.md show the figures of bench/results.json', async (t) => {
  t.equal(withFigures(readme.text, stored.results), readme.text)
  t.equal(writePage(stored), readPage('bench/RESULTS.md').text)
})

t.test('README.md shows each of its figures, with wins and losses', async (t) => {
  const winners = [...readme.text.matchAll(/^\| .+ \| [\d,.]+ .+ \| .+ \| (.+) \|$/gm)].map(([, winner = '']) => winner)
  t.equal(winners.length, 9)
  t.ok(winners.some((winner) => winner.startsWith('telepathine')))
  t.ok(winners.some((winner) => winner.startsWith('**')))
})

t.test('bench/RESULTS.md gives each reason once', async (t) => {
  const page = writePage(stored)
  const reasons = new Set(stored.results.flatMap(({ figures }) => figures.flatMap((figure) => reasonOf(figure) ?? [])))
  t.ok(reasons.size > 0)
  for (const reason of reasons) t.equal(page.split(reason).length - 1, 1, reason)
})
