/**
 * Runs the benchmarks in bench/RESULTS.md against their alternatives. After each measurement, it updates that page,
 * bench/results.json and the benchmark table in README.md. Nothing else should be running on the machine.
 *
 * ```
 * npm run bench                    runs all rows, in about 35 minutes
 * npm run bench -- events locks    reruns these rows, and keeps the results of the others
 * npm run bench -- groups          reruns all the rows of bench/groups.ts
 * npm run bench -- --pages         only regenerates the pages, after a change to their text
 * npm run bench -- --quick         tests the benchmarks at a small size, and writes to a temporary directory
 * ```
 */
import { mkdirSync, mkdtempSync, readFileSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Command } from 'commander'
import { build } from './lib/build.js'
import { benchDir } from './lib/directories.js'
import { log } from './lib/report.js'
import { installAlternatives } from './lib/alternatives.js'
import { formatTextTable } from './lib/table.js'
import { groupRows, measureGroup, currentCommit, selectRows } from './results/measure.js'
import { updateReadmeResults, renderResultsPage } from './results/pages.js'
import { rows } from './results/rows.js'
import { readResults } from './results/stored.js'

const ids = rows.map(({ id }) => id)
const command = new Command('npm run bench --')
  .argument('[row...]', `rows, or scripts such as groups; all by default: ${ids.join(', ')}`)
  .option('--pages', 'only write the pages from bench/results.json')
  .option('--quick', 'test at a small size, and write to a temporary folder')
  .showHelpAfterError('The other benchmarks run as `node --import tsx bench/<script>.ts`; see bench/PROFILES.md.')
  .parse()
const { pages, quick } = command.opts<{ pages?: true; quick?: true }>()
const { selected, unknown } = selectRows(rows, command.args.length > 0 ? command.args : ids)
if (unknown.length > 0) command.error(`a row must be a script or one of ${ids.join(', ')}, got ${unknown.join(', ')}`)

const repoRoot = join(benchDir, '..')
const target = quick ? mkdtempSync(join(tmpdir(), 'bench-pages-')) : repoRoot
const results = quick ? {} : readResults()
// Without a handler, a signal would skip the 'exit' listener that terminates the running script.
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) process.on(signal, () => process.exit(1))
if (pages) writeOutputs()
else await measure(selected.map(({ id }) => id))

async function measure(chosen: readonly string[]): Promise<void> {
  // Build once, so that all rows use the same code even if the source changes during the run.
  const commit = currentCommit()
  await build()
  installAlternatives()
  const groups = groupRows(rows.filter(({ id }) => chosen.includes(id)))
  for (const [i, group] of groups.entries()) {
    log(`${i + 1} of ${groups.length}: ${group.map(({ id }) => id).join(', ')}`)
    Object.assign(results, await measureGroup(group, commit, quick ? ['--quick'] : []))
    writeOutputs()
    for (const { id } of group) {
      const { figure, failure, isLeftOut } = results[id] ?? {}
      if (figure === undefined) console.log(`${id} ${isLeftOut ? 'is left out' : 'failed'}: ${failure}`)
      else console.log(formatTextTable([{ ...figure, name: id }]).join('\n'))
    }
  }
  log(`the pages are in ${target}`)
  const failed = chosen.filter((id) => results[id]?.failure !== undefined && !results[id].isLeftOut)
  if (failed.length === 0) return
  log(`to repeat the failed rows: npm run bench -- ${failed.join(' ')}`)
  process.exitCode = 1
}

function writeOutputs(): void {
  mkdirSync(join(target, 'bench'), { recursive: true })
  writeFileSync(join(target, 'bench/results.json'), `${JSON.stringify(results, undefined, 1)}\n`)
  writeFileSync(join(target, 'bench/RESULTS.md'), renderResultsPage(results))
  writeFileSync(
    join(target, 'README.md'),
    updateReadmeResults(readFileSync(join(repoRoot, 'README.md'), 'utf8'), results),
  )
}
