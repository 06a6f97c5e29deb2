import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { updateReadmeResults, renderResultsPage } from '../bench/results/pages.js'
import { rows } from '../bench/results/rows.js'
import { readResults } from '../bench/results/stored.js'
import { readPage } from './fixtures/markdown.js'
import { brokenLinks } from './fixtures/pages.js'
import { projectRoot } from './fixtures/script.js'

const readme = readPage('README.md')
const stored = readResults()

t.test('README.md has the commands for the demo and the tests', async (t) => {
  for (const command of ['npm install && npm start', 'npm install && npm test']) {
    t.ok(readme.text.split('\n').includes(command), command)
  }
})

t.test('the second code block in README.md demonstrates set(), know(), say() and hear()', async (t) => {
  for (const method of ['set', 'know', 'say', 'hear']) t.match(readme.blocks[1]!.code, `.${method}(`)
})

t.test('README.md links to every script in simulation/examples', async (t) => {
  for (const file of readdirSync(join(projectRoot, 'simulation/examples'))) {
    t.ok(readme.links.includes(`simulation/examples/${file}`), file)
  }
})

t.test('README.md has no broken links', async (t) => {
  t.ok(readme.links.length >= 20)
  t.strictSame(brokenLinks('README.md'), [])
})

t.test('README.md and bench/RESULTS.md match bench/results.json', async (t) => {
  t.equal(updateReadmeResults(readme.text, stored), readme.text)
  t.equal(renderResultsPage(stored), readPage('bench/RESULTS.md').text)
})

t.test('bench/results.json has a result for every benchmark', async (t) => {
  t.strictSame(
    rows.filter(({ id }) => stored[id] === undefined).map(({ id }) => id),
    [],
  )
})
