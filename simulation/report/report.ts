import { writeFileSync } from 'node:fs'
import type { Scale } from './axis.js'
import { plot, plotSVG } from './chart.js'
import { formatFaultTable } from './fault-table.js'
import { labelMetrics } from './labels.js'
import type { Output, Request } from '../request.js'
import type { Outcome, ProgressLogger, Scenario, Settings } from '../scenarios/scenario.js'
import { hasPassed, formatReplayCommand, shrink } from '../scenarios/shrink.js'
import { renderFilmSVG } from '../watch/picture.js'
import { Recording } from '../watch/recording.js'
import { Trace } from './trace.js'

/** Maximum number of violations in the text report. Later ones are usually consequences of the first. */
const maxPrintedViolations = 10

/** A finished run. */
interface Run {
  readonly settings: Settings
  readonly outcome: Outcome
  readonly wallMs: number
}

/** Runs a scenario with each requested seed and prints the results. Returns true if all runs succeeded. */
export async function report(scenario: Scenario, request: Request, { print, log }: Output): Promise<boolean> {
  const { count, json, command, play } = request
  const progress = throttleProgress(log)
  const runs: Run[] = []
  let allPassed = true
  for (let i = 0; i < count; i++) {
    const settings = { ...request.settings, seed: request.settings.seed + i }
    const recording = play && new Recording(scenario.name)
    const startedAt = performance.now()
    const outcome = await scenario.run(settings, progress, recording?.onCue)
    const run = { settings, outcome, wallMs: Math.round(performance.now() - startedAt) }
    runs.push(run)
    if (count > 1) progress(`${i + 1} of ${count} seeds, up to ${settings.seed}`)
    const film = recording?.film(settings.seed, outcome)
    if (film !== undefined) await play?.(film)
    if (!json) print(count > 1 ? formatSummary(run) : formatDetails(scenario, run))
    if (request.svg !== undefined) {
      const title = formatReplayCommand(scenario, settings, command)
      writeFileSync(
        request.svg,
        film === undefined ? plotSVG(outcome.curve, getChartScale(scenario), title) : renderFilmSVG(film),
      )
    }
    if (hasPassed(outcome)) continue
    allPassed = false
    log(`failed: ${formatReplayCommand(scenario, settings, command)}`)
    if (!request.shrink) continue
    const logSmaller = (smaller: Settings): void =>
      log(`still fails: ${formatReplayCommand(scenario, smaller, command)}`)
    const smallest = await shrink(scenario, settings, logSmaller)
    log(`smallest: ${formatReplayCommand(scenario, smallest, command)}`)
  }
  if (json)
    print(JSON.stringify(count > 1 ? combinedRunsJSON(scenario, runs) : singleRunJSON(scenario, runs[0] as Run)))
  else if (count > 1) print(`${runs.filter(({ outcome }) => hasPassed(outcome)).length} of ${count} runs succeeded`)
  return allPassed
}

/** The object that `--json` prints for a single run. */
function singleRunJSON(scenario: Scenario, { settings, outcome, wallMs }: Run): Readonly<Record<string, unknown>> {
  return {
    scenario: scenario.name,
    seed: settings.seed,
    ...outcome.figures,
    faults: outcome.faults,
    virtualMs: Math.round(outcome.virtualMs),
    wallMs,
    converged: outcome.isConverged,
    violations: outcome.violations,
    trace: outcome.trace,
  }
}

/** The object that `--json` prints for several runs: totals, and a summary of each. */
function combinedRunsJSON(scenario: Scenario, runs: readonly Run[]): Readonly<Record<string, unknown>> {
  const trace = new Trace()
  for (const { outcome } of runs) trace.text(outcome.trace)
  const sum = (of: (run: Run) => number): number => Math.round(runs.reduce((total, run) => total + of(run), 0))
  return {
    scenario: scenario.name,
    seed: runs[0]?.settings.seed,
    count: runs.length,
    peers: runs[0]?.settings.peers,
    failed: runs.filter(({ outcome }) => !hasPassed(outcome)).map(({ settings }) => settings.seed),
    convergedMs: Math.max(...runs.map(({ outcome }) => Number(outcome.figures['convergedMs'] ?? 0))),
    virtualMs: sum(({ outcome }) => outcome.virtualMs),
    wallMs: sum(({ wallMs }) => wallMs),
    converged: runs.every(({ outcome }) => outcome.isConverged),
    violations: runs.flatMap(({ settings: { seed }, outcome }) => outcome.violations.map((one) => ({ seed, ...one }))),
    trace: String(trace),
    runs: runs.map(({ settings, outcome }) => ({
      seed: settings.seed,
      ...outcome.figures,
      faults: outcome.faults,
      virtualMs: Math.round(outcome.virtualMs),
      converged: outcome.isConverged,
      violations: outcome.violations.length,
      trace: outcome.trace,
    })),
  }
}

function formatDetails(scenario: Scenario, { settings, outcome, wallMs }: Run): string {
  const rows = labelMetrics({
    scenario: scenario.name,
    // Pass the seed as a string so that it is printed without commas and can be pasted into `--seed`.
    seed: String(settings.seed),
    ...outcome.figures,
    virtualMs: outcome.virtualMs,
    wallMs,
    converged: outcome.isConverged,
    trace: outcome.trace,
    violations: outcome.violations.length,
  })
  const width = Math.max(...rows.map(([label]) => label.length))
  const lines = [...rows.map(([label, value]) => `${label.padEnd(width)}  ${value}`), ...formatViolations(outcome)]
  if (outcome.faults !== undefined) lines.push('', ...formatFaultTable(outcome.faults))
  const chart = plot(outcome.curve, getChartScale(scenario))
  if (chart !== '') lines.push('', scenario.chartTitle, chart)
  return lines.join('\n')
}

function getChartScale({ chartScale = 'linear' }: Scenario): Scale {
  return chartScale
}

function formatSummary({ settings: { seed }, outcome }: Run): string {
  const figures = labelMetrics(outcome.figures).map((row) => row.join(' '))
  const end = outcome.isConverged ? '' : ', did not converge'
  const table = outcome.faults === undefined ? [] : [...formatFaultTable(outcome.faults), '']
  return [
    `seed ${seed}: ${figures.join(', ')}${end}, trace ${outcome.trace}`,
    ...table,
    ...formatViolations(outcome),
  ].join('\n')
}

function formatViolations({ violations }: Outcome): string[] {
  return violations.slice(0, maxPrintedViolations).map(({ invariant, atMs, peers, expected, found }) => {
    const who = peers.length === 0 ? '' : ` (${peers.join(' about ')})`
    return `violated at ${atMs} ms: ${invariant}${who}: expected ${expected}, found ${found}`
  })
}

/** Logs at most one line per second, and none during the first second. */
function throttleProgress(log: ProgressLogger): ProgressLogger {
  let loggedAt = performance.now()
  return (line) => {
    if (performance.now() - loggedAt < 1_000) return
    loggedAt = performance.now()
    log(line)
  }
}
