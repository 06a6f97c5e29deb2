import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { totalmem } from 'node:os'
import { join } from 'node:path'
import { getHeapStatistics } from 'node:v8'
import { InvalidArgumentError, Option, type Command } from 'commander'
import { nonNodeRuntime } from '../../common/runtime.js'
import { choices, heapBytes, run, type Request } from '../../../simulation/run.js'
import { createInterruptSignal } from '../common/shutdown.js'

/** Maximum heap size, which leaves 15% of the machine's memory free. */
const maxHeapMiB = Math.floor((totalmem() / 2 ** 20) * 0.85)

/**
 * An environment variable that marks a child process that was respawned with the maximum heap size. It prevents a
 * respawn loop, even if the child reports a smaller heap than requested.
 */
const respawnedEnvVar = 'TELEPATHINE_LARGEST_HEAP'

/** Options that only some scenarios have. */
const scenarioOptions: Readonly<
  Record<string, readonly [flags: string, about: string, parse?: (text: string) => unknown]>
> = {
  watch: ['--watch', 'replay the run in the terminal, which takes about 20 seconds'],
  updates: ['--updates <n>', 'number of updates, or the per-peer limit in overload', integerAtLeast(1)],
  crashes: ['--crashes <n>', 'number of crashes', integerAtLeast(1)],
  joins: ['--joins <n>', 'number of joins, or joins plus departures in churn', integerAtLeast(1)],
  seconds: ['--seconds <n>', 'how long to measure, in virtual seconds', integerAtLeast(1)],
  pausing: ['--pausing <share>', 'fraction of peers that stall intermittently', parseFraction],
  count: ['--count <n>', 'number of random seeds to run, starting from --seed', integerAtLeast(1)],
  steps: ['--steps <n>', 'run only the first <n> steps', integerAtLeast(0)],
  without: ['--without <kinds>', 'comma-separated step kinds to skip', (text) => text.split(',')],
  shrink: ['--shrink', 'search for a shorter run that still fails'],
  beside: [
    '--beside <folder>',
    'run half of the peers on another release, using the built package in this directory',
    parsePackageDir,
  ],
}

interface Options extends Partial<Request['settings']> {
  readonly latency?: readonly [number, number]
  readonly updates?: number
  readonly crashes?: number
  readonly joins?: number
  readonly count?: number
  readonly shrink?: boolean
  readonly svg?: string
  readonly json?: boolean
  readonly watch?: boolean
}

/** Adds the `simulate` command, which runs a cluster in virtual time to measure and test it. */
export function simulate(program: Command): void {
  const command = program
    .command('simulate')
    .description('simulate a cluster in virtual time to measure it and test it under injected faults')
    .argument('[scenario]', 'scenario to run', parseScenarioName)
    .option('--peers <n>', 'number of peers', integerAtLeast(2))
    .option('--seed <n>', 'random seed (default: 1)', integerAtLeast(0))
    .option('--loss <share>', 'fraction of datagrams to drop, from 0 to 1', parseFraction)
    .option('--latency <least,most>', 'minimum and maximum latency in milliseconds', parseRange)
    .option('--svg <file>', 'save a chart as an SVG file; with --watch, save an animation of the run')
    .option('--json', 'output as JSON')
  for (const [name, [flags, about, parse]] of Object.entries(scenarioOptions)) {
    const option = new Option(flags, `${about} (applies to ${listScenariosWithOption(name)})`)
    command.addOption(parse === undefined ? option : option.argParser(parse))
  }
  const list = choices.map(({ name, about }) => `  ${name.padEnd(12)} ${about}`).join('\n')
  command.addHelpText('after', `\nScenarios:\n${list}`)
  command.action(async (scenario: string | undefined, options: Options) => {
    if (scenario === undefined) {
      if (options.watch) command.error(`error: --watch needs a scenario: ${listScenariosWithOption('watch')}`)
      command.outputHelp()
      return
    }
    const request = buildRequest(command, scenario, options)
    process.exitCode =
      hasEnoughHeap(request) || !canIncreaseHeap() ? await runInThisProcess(request) : await respawnWithMaxHeap()
  })
}

async function runInThisProcess(request: Request): Promise<number> {
  if (request.play !== undefined && process.stderr.isTTY)
    process.stderr.write('Recording the run before playing it. Press Ctrl-C to cancel.\n')
  const succeeded = await run(request, {
    print: (line) => void process.stdout.write(`${line}\n`),
    log: (line) => void process.stderr.write(`${line}\n`),
  })
  return succeeded ? 0 : 1
}

/** Whether this process's heap is large enough for the simulated peers, or already as large as this machine allows. */
function hasEnoughHeap({ scenario, settings: { peers = 0 } }: Request): boolean {
  return getHeapStatistics().heap_size_limit >= Math.min(heapBytes(scenario, peers), maxHeapMiB * 2 ** 20)
}

/** Whether the command can respawn with a larger heap. Bun and Deno don't accept Node.js flags. */
function canIncreaseHeap(): boolean {
  return nonNodeRuntime() === undefined && process.env[respawnedEnvVar] === undefined
}

/** Reruns the command in a child process with the maximum heap size. Returns its exit code. */
async function respawnWithMaxHeap(): Promise<number> {
  const flags = [`--max-old-space-size=${maxHeapMiB}`, '--max-semi-space-size=64']
  const args = [...process.execArgv, ...flags, ...process.argv.slice(1)]
  const child = spawn(process.execPath, args, { stdio: 'inherit', env: { ...process.env, [respawnedEnvVar]: '1' } })
  for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => child.kill(signal))
  const [code] = (await once(child, 'exit')) as [number | null]
  return code ?? 1
}

function buildRequest(command: Command, scenario: string, options: Options): Request {
  const known = choices.find(({ name }) => name === scenario)?.options ?? []
  for (const name of Object.keys(options)) {
    if (!(name in scenarioOptions) || known.includes(name)) continue
    command.error(`error: ${scenario} has no option '--${name}'; it applies to ${listScenariosWithOption(name)}`)
  }
  if (options.watch && options.json) command.error('error: --watch cannot be combined with --json')
  const settings = {
    seed: options.seed ?? 1,
    peers: options.peers,
    loss: options.loss,
    latencyMs: options.latency,
    times: options.updates ?? options.crashes ?? options.joins,
    seconds: options.seconds,
    pausing: options.pausing,
    steps: options.steps,
    without: options.without ?? [],
    beside: options.beside,
  }
  const { count = 1, shrink = false, json = false, svg } = options
  // The output suggests commands to run, which should be invoked in the same way as this one.
  const words = process.env['npm_lifecycle_event'] === 'simulate' ? 'npm run simulate --' : 'telepathine simulate'
  return { scenario, settings, count, shrink, json, svg, command: words, play: options.watch ? play : undefined }
}

const play: Request['play'] = async (film) => {
  const player = await import('../watch/player.js')
  // Force an exit soon after SIGINT or SIGTERM. The player quits on these signals, but a stalled terminal would keep
  // the process running.
  if (process.stdout.isTTY) createInterruptSignal()
  await player.play(film, process.stdin, process.stdout)
}

/** Returns a comma-separated list of the scenarios that support an option. */
function listScenariosWithOption(option: string): string {
  return choices.flatMap(({ name, options }) => (options.includes(option) ? name : [])).join(', ')
}

function parseScenarioName(text: string): string {
  if (choices.some(({ name }) => name === text)) return text
  throw new InvalidArgumentError(`It must be one of ${choices.map(({ name }) => name).join(', ')}.`)
}

function integerAtLeast(min: number): (text: string) => number {
  return (text) => {
    const value = Number(text)
    if (text.trim() !== '' && Number.isSafeInteger(value) && value >= min) return value
    throw new InvalidArgumentError(`It must be an integer of at least ${min}.`)
  }
}

function parsePackageDir(text: string): string {
  if (existsSync(join(text, 'dist/lib/index.js'))) return text
  throw new InvalidArgumentError('It must be the directory of a built package.')
}

function parseFraction(text: string): number {
  const value = Number(text)
  if (text.trim() !== '' && value >= 0 && value <= 1) return value
  throw new InvalidArgumentError('It must be a number from 0 to 1.')
}

function parseRange(text: string): readonly [number, number] {
  const [min, max, ...rest] = text.split(',').map((part) => (part.trim() === '' ? NaN : Number(part)))
  const isPair = min !== undefined && max !== undefined && rest.length === 0
  if (isPair && min >= 0 && max >= min && max < Infinity) return [min, max]
  throw new InvalidArgumentError('It must be a minimum and a maximum, such as 5,50.')
}
