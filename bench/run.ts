/**
 * Runs the benchmarks one after another and prints their tables. Updates bench/RESULTS.md, bench/results.json and the
 * figures in README.md.
 *
 *     npm run bench -- [--rivals] [--quick] [--minutes 1] [name …]     all benchmarks, or the named ones
 *     npm run bench -- --compare [part …]                              compares the parts with their baseline
 *     npm run bench -- --keep                                          stores a new baseline of the parts
 *
 * `--rivals` installs the packages in bench/rivals and measures them too. `--quick` only tests the benchmarks, and
 * writes no results. Nothing else should run on the machine.
 */
import { spawn, spawnSync } from 'node:child_process'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { list, type Entry } from './list.js'
import { build } from './lib/build.js'
import type { Figure } from './lib/figure.js'
import { machine } from './lib/machine.js'
import { writePage, type Results } from './lib/page.js'
import { withFigures } from './lib/readme.js'
import { log } from './lib/report.js'
import { installRivals, presence, rivalNames, type Presence, type RivalName } from './lib/rivals.js'
import { plain } from './lib/table.js'

/** A script is ended after this multiple of its usual time. */
const timeoutFactor = 5
const timeoutMsMin = 180_000

const folder = import.meta.dirname
const resultsFile = join(folder, 'results.json')
const { values, positionals } = parseArgs({
  options: {
    rivals: { type: 'boolean', default: false },
    quick: { type: 'boolean', default: false },
    compare: { type: 'boolean', default: false },
    keep: { type: 'boolean', default: false },
    minutes: { type: 'string', default: '1' },
  },
  allowPositionals: true,
})

await build()
if (values.compare || values.keep) process.exit(await compare())
const unknown = positionals.find((name) => !list.some((entry) => entry.name === name))
if (unknown !== undefined) {
  log(`there is no ${unknown}; there are ${list.map(({ name }) => name).join(', ')}`)
  process.exit(1)
}
if (values.rivals) installRivals()
for (const name of values.rivals ? rivalNames : []) {
  const there = presence(name)
  if ('missing' in there) log(`left out: ${name} (${there.missing})`)
}

// determined now, because the sources can change while the benchmarks run
const built = commit()
const kept = existsSync(resultsFile) ? (JSON.parse(readFileSync(resultsFile, 'utf8')) as Partial<Results>) : {}
// Benchmarks that do not run now keep their figures, with their date, commit and machine.
const results = new Map((kept.results ?? []).map((result) => [result.bench, result]))
const chosen = list.filter(({ name }) => positionals.length === 0 || positionals.includes(name))
const failed: string[] = []
for (const [i, entry] of chosen.entries()) {
  const left = chosen.slice(i).reduce((sum, each) => sum + secondsOf(each), 0)
  log(`${i + 1} of ${chosen.length}: ${entry.name}, ${entry.about}; ${writeTime(left)} to go`)
  await runOne(entry)
}
if (failed.length > 0) {
  log(`failed: ${failed.join(', ')}`)
  process.exitCode = 1
}

async function runOne(entry: Entry): Promise<void> {
  const flags = [
    ...(values.rivals ? ['--rivals'] : []),
    ...(values.quick ? ['--quick'] : []),
    ...(entry.name === 'steady' ? ['--minutes', values.quick ? '0.1' : values.minutes] : []),
  ]
  const begun = Date.now()
  const msMax = Math.max(timeoutMsMin, secondsOf(entry) * 1_000 * timeoutFactor)
  const output = await run(entry.name, ['--json', ...flags], msMax)
  if (output === undefined) {
    failed.push(entry.name)
    return
  }
  const figures = output
    .trim()
    .split('\n')
    .map((line) => JSON.parse(line) as Figure)
  process.stdout.write(`${[`${entry.name}   median (min–max)`, ...plain(figures)].join('\n')}\n\n`)
  if (values.quick) return
  results.set(entry.name, {
    bench: entry.name,
    about: entry.about,
    command: `npm run bench -- ${[...flags, entry.name].join(' ')}`,
    date: new Date().toISOString(),
    commit: built,
    machine: machine(),
    seconds: Math.round((Date.now() - begun) / 1_000),
    figures,
  })
  write()
}

/** Runs a script and returns its output; undefined: it failed. The script ends with this process. */
async function run(name: string, flags: string[], msMax: number): Promise<string | undefined> {
  const child = spawn(process.execPath, ['--import', 'tsx', join(folder, `${name}.ts`), ...flags], {
    cwd: join(folder, '..'),
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  const end = (): void => void child.kill('SIGTERM')
  const timer = setTimeout(() => {
    log(`${name} hangs`)
    end()
  }, msMax)
  process.once('exit', end)
  let output = ''
  child.stdout.setEncoding('utf8').on('data', (text: string) => {
    output += text
  })
  const code = await new Promise<number | null>((resolve) => child.once('close', resolve))
  clearTimeout(timer)
  process.off('exit', end)
  return code === 0 ? output : undefined
}

/** Compares the parts with their baseline, or stores a new one. */
async function compare(): Promise<number> {
  const flags = [values.keep ? '--keep' : '--compare', ...(values.quick ? ['--quick'] : []), ...positionals]
  const child = spawn(process.execPath, ['--import', 'tsx', join(folder, 'micro.ts'), ...flags], {
    cwd: join(folder, '..'),
    stdio: 'inherit',
  })
  process.once('exit', () => child.kill('SIGTERM'))
  return new Promise((resolve) => child.once('close', (code) => resolve(code ?? 1)))
}

function secondsOf({ name, seconds: [alone, withRivals] }: Entry): number {
  const last = values.quick ? undefined : results.get(name)
  const guess = values.rivals ? withRivals : alone
  return last?.command.includes('--rivals') === values.rivals
    ? (last.seconds ?? guess)
    : values.quick
      ? guess / 3
      : guess
}

function write(): void {
  const sorted = list.flatMap(({ name }) => results.get(name) ?? [])
  // a rival that is missing now may still have figures from an earlier run
  const known = (name: RivalName, there = presence(name)): Presence =>
    ('missing' in there ? kept.rivals?.[name] : undefined) ?? there
  const found = Object.fromEntries(rivalNames.map((name) => [name, known(name)])) as Record<RivalName, Presence>
  const all: Results = { rivals: values.rivals ? found : kept.rivals, results: sorted }
  writeFileSync(resultsFile, `${JSON.stringify(all, undefined, 1)}\n`)
  writeFileSync(join(folder, 'RESULTS.md'), writePage(all))
  const readme = join(folder, '..', 'README.md')
  writeFileSync(readme, withFigures(readFileSync(readme, 'utf8'), sorted))
}

function writeTime(seconds: number): string {
  return seconds < 90 ? `about ${Math.ceil(seconds)} s` : `about ${Math.round(seconds / 60)} min`
}

function commit(): string {
  const git = (...args: string[]): string => spawnSync('git', args, { cwd: folder, encoding: 'utf8' }).stdout.trim()
  const hash = git('rev-parse', '--short', 'HEAD')
  const changes = git('status', '--porcelain', '--', '../lib') === '' ? '' : ' with changes'
  return `${hash === '' || hash === 'HEAD' ? 'none' : hash}${changes}`
}
