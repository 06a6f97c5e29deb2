/**
 * Compares the cost of operations in the current source with a baseline release. Fails if any ratio exceeds its limit
 * in `ceilings.ts`.
 *
 * ```
 * npm run cost -- [--jobs 2] [workload]…
 * ```
 */
import { availableParallelism } from 'node:os'
import { Argument, Command } from 'commander'
import { buildAll } from './build.js'
import { baselineVersion, maxCostRatios } from './ceilings.js'
import { measure } from './measure.js'
import { compareCosts } from './rows.js'
import { workloads } from './workloads.js'

const columnWidths = [30, 32, 32, 6, 8]

const names = Object.keys(workloads)
const command = new Command('npm run cost --')
  .addArgument(new Argument('[workload...]', 'all by default').choices(names))
  .option('--jobs <count>', 'workloads that run side by side', String(availableParallelism()))
  .parse()
const { jobs } = command.opts<{ jobs: string }>()
if (!/^[1-9]\d*$/.test(jobs)) command.error(`--jobs must be a positive integer, got ${jobs}`)

const remaining = command.args.length > 0 ? [...command.args] : names
const builds = buildAll(baselineVersion)
const failures: string[] = []
print('row', baselineVersion, 'sources', 'ratio', 'ceiling', 'operation')
await Promise.all(Array.from({ length: Number(jobs) }, compareRemaining))
for (const failure of failures) console.log(`failed: ${failure}`)
process.exitCode = failures.length === 0 ? 0 : 1

async function compareRemaining(): Promise<void> {
  for (let name = remaining.shift(); name !== undefined; name = remaining.shift()) {
    await compare(name).catch((error: unknown) => failures.push(`${name}: ${String(error)}`))
  }
}

async function compare(name: string): Promise<void> {
  for (const row of compareCosts(await measure(name, builds), maxCostRatios[name])) {
    const [title, ratio] = [`${name} ${row.quantity}`, row.ratio.toFixed(3)]
    print(title, row.released, row.present, ratio, String(row.ceiling), workloads[name]?.description ?? '')
    if (!row.passes)
      failures.push(`${title} must be above 0 and at most ${row.ceiling} times ${baselineVersion}, got ${ratio}`)
  }
}

function print(...cells: string[]): void {
  console.log(cells.map((cell, column) => cell.padEnd(columnWidths[column] ?? 0)).join(' '))
}
