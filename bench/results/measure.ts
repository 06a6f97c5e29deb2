import { spawn, spawnSync } from 'node:child_process'
import { join } from 'node:path'
import type { MetricResult } from '../lib/metric-result.js'
import { benchDir } from '../lib/directories.js'
import { getAvailability } from '../lib/alternatives.js'
import { describeMachine, withBackgroundLoad } from './machine.js'
import type { Row } from './rows.js'
import type { Result, Results } from './stored.js'

/** Timeout for one script. The slowest takes about seven minutes on two busy cores. */
const scriptTimeoutMs = 900_000

/**
 * Selects rows by name. A name is a row's ID or, if no row has that ID, a script, which selects all of its rows. Also
 * returns the names that are neither.
 */
export function selectRows(rows: readonly Row[], names: readonly string[]): { selected: Row[]; unknown: string[] } {
  const rowsNamed = (name: string): Row[] => {
    const byId = rows.filter(({ id }) => id === name)
    return byId.length > 0 ? byId : rows.filter(({ script }) => script === name)
  }
  const named = new Set(names.flatMap(rowsNamed))
  return {
    selected: rows.filter((row) => named.has(row)),
    unknown: names.filter((name) => rowsNamed(name).length === 0),
  }
}

/** The rows of bench/RESULTS.md that a single run of a benchmark script measures. */
export type RowGroup = readonly [Row, ...Row[]]

/**
 * Groups the rows of bench/RESULTS.md by script and scenario, so that their alternatives share one run and this library
 * is only measured once. If one alternative fails, the run continues without it.
 */
export function groupRows(rows: readonly Row[]): RowGroup[] {
  const groups = new Map<string, RowGroup>()
  for (const row of rows) {
    const key = [row.script, row.part].join()
    const known = groups.get(key)
    groups.set(key, known === undefined ? [row] : [...known, row])
  }
  return [...groups.values()]
}

/**
 * Measures a group of rows against their alternatives. A failure is recorded as the row's result rather than thrown.
 */
export async function measureGroup(group: RowGroup, commit: string, flags: readonly string[]): Promise<Results> {
  const [{ script, part }] = group
  const skipReason = group[0].skipReason?.()
  const installed = new Set(group.map(({ rival }) => rival).filter((rival) => 'versions' in getAvailability(rival)))
  const onlyFlags = ['ours', ...installed].flatMap((side) => ['--only', side])
  const startedAt = new Date()
  const [figures, load] = await withBackgroundLoad(async () =>
    installed.size === 0 || skipReason !== undefined ? [] : runScript(script, [part, ...onlyFlags, ...flags]),
  )
  const origin = {
    date: startedAt.toISOString(),
    seconds: Math.round((Date.now() - startedAt.getTime()) / 1_000),
    commit,
    machine: describeMachine(),
    load,
  }
  const resultOf = (row: Row): Result => {
    if (skipReason !== undefined) return { ...origin, versions: '', failure: skipReason, isLeftOut: true }
    const availability = getAvailability(row.rival)
    if ('missing' in availability) return { ...origin, versions: '', failure: availability.missing }
    return { ...origin, ...availability, ...extractOutcome(row, figures) }
  }
  return Object.fromEntries(group.map((row) => [row.id, resultOf(row)]))
}

/** Finds the result for a row of bench/RESULTS.md in its script's output, or returns the reason why there is none. */
export function extractOutcome(row: Row, output: readonly MetricResult[] | string): Pick<Result, 'figure' | 'failure'> {
  if (typeof output === 'string') return { failure: output }
  const figure = output.find(({ id }) => id === (row.figureId ?? row.part))
  if (figure?.ours === undefined) return { failure: 'the script has no such figure' }
  const theirs = figure.rivals?.[row.rival]
  if (theirs === undefined) return { failure: `the rival: ${figure.gaveUp?.[row.rival] ?? 'no figure'}` }
  const { name, unit, better, ours } = figure
  return { figure: { name, unit, ...(better && { better }), ours, rivals: { [row.rival]: theirs } } }
}

/**
 * Runs a benchmark script, and resolves with its results or with the reason why it failed. The script is terminated if
 * this process exits.
 */
async function runScript(script: string, argv: readonly string[]): Promise<MetricResult[] | string> {
  const child = spawn(process.execPath, ['--import', 'tsx', `bench/${script}.ts`, '--json', ...argv], {
    cwd: join(benchDir, '..'),
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  const end = (): void => void child.kill('SIGTERM')
  const timer = setTimeout(end, scriptTimeoutMs)
  process.once('exit', end)
  let output = ''
  child.stdout.setEncoding('utf8').on('data', (text: string) => (output += text))
  const code = await new Promise<number | null>((resolve) => child.once('close', resolve))
  clearTimeout(timer)
  process.off('exit', end)
  if (child.killed) return `no result within ${scriptTimeoutMs / 60_000} minutes`
  if (code !== 0) return `bench/${script}.ts ended with ${code ?? child.signalCode}`
  // Filter the output, because the alternatives' packages can also print to stdout.
  const lines = output.split('\n').filter((line) => line.startsWith('{"bench":'))
  return lines.map((line) => JSON.parse(line) as MetricResult)
}

/** Returns the current commit hash, with a suffix if lib/ has uncommitted changes. */
export function currentCommit(): string {
  const git = (...argv: string[]) => spawnSync('git', argv, { cwd: benchDir, encoding: 'utf8' }).stdout.trim()
  const changes = git('status', '--porcelain', '--', '../lib') === '' ? '' : ' with changes'
  return `${git('rev-parse', '--short', 'HEAD') || 'none'}${changes}`
}
