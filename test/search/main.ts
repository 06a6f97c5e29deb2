/**
 * The entry point for `npm run search`. Runs random test plans, and prints each rule violation with the command that
 * reproduces it.
 */
import { writeFile } from 'node:fs/promises'
import { inspect } from 'node:util'
import { Command, InvalidArgumentError, Option } from 'commander'
import { errorReason } from '../../lib/common/thrown.js'
import { loadRelease } from '../../simulation/release.js'
import { generatePlan, runSizeForSeed, withSignedLogs } from './generate-plan.js'
import { generatePlan as drawCounters } from './counters/generate-plan.js'
import { rules as counterRules } from './counters/rules.js'
import { run as runCounters } from './counters/run.js'
import { generatePlan as drawDurable } from './durable/generate-plan.js'
import { rules as durableRules } from './durable/rules.js'
import { run as runDurable } from './durable/run.js'
import { generatePlan as drawEntities } from './entities/generate-plan.js'
import { rules as entityRules } from './entities/rules.js'
import { run as runEntities } from './entities/run.js'
import type { Fact } from './facts.js'
import { knownIssues } from './known-issues.js'
import { rules } from './model/rules.js'
import { generatePlan as drawPersistence } from './persistence/generate-plan.js'
import { rules as persistenceRules } from './persistence/rules.js'
import { run as runPersistence } from './persistence/run.js'
import type { Plan } from './plan.js'
import { formatPlan, readPlan } from './plan-file.js'
import { run } from './run.js'
import { shrink, withFewerSteps } from './shrink.js'
import { applyBugSwitches } from './switches.js'
import { Tally } from './tally.js'

interface SearchOptions {
  readonly seed: number
  readonly count?: number
  readonly seconds?: number
  readonly plan?: string
  readonly beside?: string
  readonly real?: boolean
  readonly signed?: boolean
  readonly durable?: boolean
  readonly entities?: boolean
  readonly persistence?: boolean
  readonly counters?: boolean
  readonly allow: string[]
  readonly shrink?: string
  readonly trace?: boolean
}

const command = new Command('npm run search --')
  .description('drive whole peers at random, and compare them with a model of the guarantees')
  .option('--seed <n>', 'first seed', parseWholeNumber, 1)
  .option('--count <n>', 'number of seeds (default: 1, or as many as fit into --seconds)', parseWholeNumber)
  .option('--seconds <n>', 'begin no further seed after this time', parseWholeNumber)
  .option('--plan <file>', 'run a kept plan instead of a seed')
  .option('--beside <folder>', 'run about half of the peers on the release whose built package is in this directory')
  .option('--real', 'run each peer as a process with real sockets')
  .addOption(
    new Option('--signed', 'give the peers certificates, so that they sign their logs').conflicts([
      'real',
      'durable',
      'entities',
      'persistence',
    ]),
  )
  .option('--durable', 'search jobs, schedules and locks, on a queue in memory')
  .addOption(new Option('--entities', 'search entities, with a queue in memory and without').conflicts('durable'))
  .addOption(
    new Option('--persistence', 'search restarts of whole clusters with persistShared').conflicts([
      'durable',
      'entities',
    ]),
  )
  .addOption(
    new Option('--counters', 'search deletions of counters').conflicts([
      'real',
      'signed',
      'durable',
      'entities',
      'persistence',
    ]),
  )
  .option('--allow <switches>', 'allow the triggers of these known faults, or of "all"', parseSwitchNames, [])
  .option('--shrink <file>', 'write the smallest plan with the first finding to a file, and end')
  .option('--trace', 'print all that the programs do and see')
const options = command.parse().opts<SearchOptions>()
const isReal = options.real === true
if (isReal && options.beside !== undefined) command.error('error: --real runs these sources only; leave out --beside')
const beside = options.beside === undefined ? undefined : await loadRelease(options.beside).catch(exitWithError)

const searchModeName = (['durable', 'entities', 'persistence', 'counters'] as const).find(
  (name) => options[name] === true,
)
if (searchModeName !== undefined && searchModeName !== 'counters' && (isReal || beside !== undefined)) {
  command.error(`error: --${searchModeName} runs these sources on virtual time; leave out --real and --beside`)
}

interface AnyPlan {
  readonly world: { readonly seed: number }
  readonly steps: readonly object[]
}

/** Defines how one kind of search generates, runs and shrinks its plans. */
interface SearchMode<P extends AnyPlan> {
  readonly rules: Readonly<Record<string, string>>
  generatePlan(seed: number): P
  run(
    plan: P,
    isTraced: boolean,
  ): Promise<{
    readonly findings: readonly { readonly rule: string; readonly at: number; readonly message: string }[]
    readonly tally: Tally
  }>
  shrink(plan: P, fails: (smaller: P) => Promise<boolean>): Promise<P>
}

if (searchModeName === 'durable') {
  await searchHistories(durableRules, drawDurable, runDurable)
} else if (searchModeName === 'entities') {
  await searchHistories(entityRules, drawEntities, runEntities)
} else if (searchModeName === 'persistence') {
  await searchHistories(persistenceRules, drawPersistence, runPersistence)
} else if (searchModeName === 'counters') {
  await searchHistories(counterRules, drawCounters, (plan) => runCounters(plan, beside))
} else {
  await search<Plan>({
    rules,
    generatePlan: (seed) => generatePlan(seed, isReal ? 'real' : runSizeForSeed(seed), beside !== undefined),
    run: (plan, isTraced) => {
      const { plan: allowed, unchecked } = applyBugSwitches(
        options.signed === true ? withSignedLogs(plan) : plan,
        options.allow,
      )
      return run(allowed, { beside, isReal, unchecked, trace: isTraced ? printFact : undefined })
    },
    shrink,
  })
}

/** Runs a search in which each run's complete history is checked after the run ends. */
function searchHistories<P extends AnyPlan>(
  ruleTexts: SearchMode<P>['rules'],
  generate: SearchMode<P>['generatePlan'],
  runPlan: (plan: P) => Promise<Awaited<ReturnType<SearchMode<P>['run']>> & { history: { lines(): Iterable<string> } }>,
): Promise<void> {
  // The runs deliberately trigger warnings, such as for clock skew.
  process.removeAllListeners('warning')
  return search<P>({
    rules: ruleTexts,
    generatePlan: generate,
    run: async (plan, isTraced) => {
      const outcome = await runPlan(plan)
      if (isTraced) for (const line of outcome.history.lines()) console.log(line)
      return outcome
    },
    shrink: withFewerSteps,
  })
}

async function search<P extends AnyPlan>(kind: SearchMode<P>): Promise<void> {
  const tally = new Tally()
  for (const rule of Object.keys(kind.rules)) tally.addAll('checks', { [rule]: 0 })
  const { count = options.seconds === undefined ? 1 : Infinity, seconds = Infinity } = options
  const until = performance.now() + seconds * 1_000
  let [runs, failed] = [0, 0]
  for (; runs < count && performance.now() < until && !(failed > 0 && options.shrink !== undefined); runs++) {
    const seed = options.seed + runs
    const plan =
      options.plan === undefined ? kind.generatePlan(seed) : await readPlan<P>(options.plan).catch(exitWithPlanError)
    const outcome = await kind.run(plan, options.trace === true)
    tally.merge(outcome.tally)
    const [first] = outcome.findings
    if (first === undefined) continue
    failed++
    for (const { rule, at, message } of outcome.findings) {
      const what = `${rule} (${kind.rules[rule]}): ${message}`
      console.log(`violated: seed ${plan.world.seed} at ${Math.round(at)} ms: ${what}`)
    }
    console.log(`  again: ${formatReplayCommand(seed)}`)
    if (options.shrink !== undefined) await shrinkAndSave(kind, plan, first.rule, options.shrink)
  }
  if (failed === 0 && options.shrink !== undefined) console.log(`no finding, so ${options.shrink} was not written`)
  console.log(`${String(tally)}\n${runs} runs, ${failed} with findings`)
  process.exitCode = failed > 0 ? 1 : 0
}

async function shrinkAndSave<P extends AnyPlan>(
  kind: SearchMode<P>,
  plan: P,
  rule: string,
  file: string,
): Promise<void> {
  const firstFinding = async (smaller: P) => (await kind.run(smaller, false)).findings[0]
  const smallest = await kind.shrink(plan, async (smaller) => (await firstFinding(smaller))?.rule === rule)
  await writeFile(file, formatPlan({ rule, ...smallest }))
  console.log(`  shrunk to ${smallest.steps.length} steps in ${file}: ${(await firstFinding(smallest))?.message}`)
}

function exitWithError(error: unknown): never {
  return command.error(`error: ${errorReason(error)}`)
}

function exitWithPlanError(error: unknown): never {
  return command.error(
    `error: --plan must name a file that --shrink has written, got ${options.plan}: ${String(error)}`,
  )
}

function formatReplayCommand(seed: number): string {
  return [
    'npm run search --',
    options.plan === undefined ? `--seed ${seed}` : `--plan ${options.plan}`,
    ...(options.beside === undefined ? [] : [`--beside ${options.beside}`]),
    ...(isReal ? ['--real'] : []),
    ...(options.signed === true ? ['--signed'] : []),
    ...(searchModeName === undefined ? [] : [`--${searchModeName}`]),
    ...(options.allow.length > 0 ? [`--allow ${options.allow.join(',')}`] : []),
  ].join(' ')
}

function printFact({ at, by, is, ...rest }: Fact): void {
  const details = inspect(rest, { breakLength: Infinity, compact: true, depth: 4, maxArrayLength: 8 })
  if (is !== 'summed' && is !== 'crossed') console.log(`${at.toFixed(1).padStart(12)} ${by} ${is} ${details}`)
}

function parseWholeNumber(text: string): number {
  if (/^\d{1,15}$/.test(text)) return Number(text)
  throw new InvalidArgumentError('It must be an integer from 0.')
}

function parseSwitchNames(text: string): string[] {
  const known = Object.keys(knownIssues)
  const names = text === 'all' ? known : text.split(',')
  if (names.every((name) => known.includes(name))) return names
  throw new InvalidArgumentError(`It must be "all", or a list of ${known.join(', ')}.`)
}
