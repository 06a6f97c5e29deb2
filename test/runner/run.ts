/**
 * Runs suites and test files in parallel, then prints the ten slowest files, the names of the failures, and the totals.
 *
 * ```
 * node --import tsx test/runner/run.ts [--jobs 3] [--complete] [--compress] <argument>…
 * ```
 *
 * An argument is a suite, a test file, a directory, a source file, or part of a test's path (see `selection.ts`).
 *
 * - The `cases` suite runs the slow tests that are defined with `long()` in files of quick tests. The `long` suite
 *   includes it.
 * - The `web` suite reruns the store adapters' quick and slow tests.
 * - The `compression` suite reruns the tests that use real sockets. It is meant for `--compress`, which forces
 *   compression on, and fails unless that saves bytes in each mode: unencrypted, with a network key and with
 *   certificates.
 *
 * With `--complete`, a test that is skipped because a program is missing is treated as a failure. All output is saved
 * in `.tap/logs`.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createWriteStream, mkdirSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { pathToFileURL } from 'node:url'
import { parseArgs } from 'node:util'
import { fileTimeoutMs, noOutputTimeoutMs } from '../fixtures/limits.js'
import { loaderFlags } from '../fixtures/script.js'
import { Progress } from './progress.js'
import { Report } from './report.js'
import { forceCompression, readSavings } from './savings.js'
import { selectTests } from './selection.js'
import {
  cpuHeavyFiles,
  getSuiteFiles,
  getTopLevelDir,
  groupByProcess,
  hasLongCases,
  quickFiles,
  listSourceFiles,
  testEnv,
  projectRoot,
  httpDependentDirs,
} from './suites.js'
import { transpileAll } from './transpile/cache.mjs'

/** A group of tests that runs in one process. */
interface Job {
  readonly name: string
  readonly args: readonly string[]
  readonly files: readonly string[]
}

/**
 * V8 flags that speed up short runs. Quick tests finish before inlining pays off, and the other test processes leave no
 * spare core for background garbage collection.
 */
const shortRunV8Flags = [
  '--no-turbo-inlining',
  '--min-semi-space-size=32',
  '--initial-old-space-size=512',
  '--no-flush-bytecode',
  '--single-threaded-gc',
]
/** Maximum number of failures per process that are printed with diagnostics. */
const maxDetailedFailures = 10
/** Maximum number of file names to print when long tests match an argument but aren't run. */
const maxListedFiles = 10
const logDir = '.tap/logs'
const usage = 'Usage: npm test -- [--jobs <n>] [--complete] [--compress] [<path, name or suite>…]'

const { values: options, positionals } = readArguments()
const names = positionals.length > 0 ? positionals : ['quick']
// Run two processes per core for quick tests, because half of them mostly wait, but only one for long tests, which
// spawn their own processes. The total is capped because `freePorts` has only twelve port ranges.
const processesPerCore = names.join() === 'quick' ? 2 : 1
const slots = Number(options.jobs ?? Math.min(availableParallelism() * processesPerCore, 8))
if (!Number.isInteger(slots) || slots < 1) exitWithUsageError(`--jobs must be a positive integer, got ${options.jobs}`)

// npm runs scripts in the project root, and puts the directory that it was called from in `INIT_CWD`.
const callerDir = process.env['INIT_CWD'] ?? process.cwd()
process.chdir(projectRoot)
mkdirSync(logDir, { recursive: true })
if (options.compress) forceCompression(join(projectRoot, logDir, 'savings.txt'))
const pendingJobs = jobsForArguments()
const reports: Report[] = []
const progress = new Progress(
  process.stdout,
  reports,
  pendingJobs.reduce((sum, { files }) => sum + files.length, 0),
)
const running: (Job | undefined)[] = []
await transpileAll(['lib', 'simulation', 'test'].flatMap(listSourceFiles).map((file) => pathToFileURL(file).href))
await Promise.all(
  Array.from({ length: slots }, async (_, slot) => {
    for (let job = takeNextJob(slot); job !== undefined; job = takeNextJob(slot)) await run(job, slot)
  }),
)
progress.end()
process.exitCode = summarize() ? 0 : 1

function readArguments() {
  try {
    return parseArgs({
      allowPositionals: true,
      options: {
        jobs: { type: 'string' },
        complete: { type: 'boolean', default: false },
        compress: { type: 'boolean', default: false },
      },
    })
  } catch (error) {
    return exitWithUsageError(`${(error as Error).message.split('. ')[0]}\n${usage}`)
  }
}

function exitWithUsageError(message: string): never {
  console.error(message)
  process.exit(2)
}

/**
 * Returns the jobs for the command-line arguments: first for the suites, and then for the test files that the remaining
 * arguments select.
 */
function jobsForArguments(): Job[] {
  const suiteJobs = names.map((name) => jobsForSuite(name))
  const selections = names
    .filter((_, i) => suiteJobs[i]!.length === 0)
    .map(
      (name) =>
        selectTests(name, callerDir) ??
        exitWithUsageError(
          `No test matches ${JSON.stringify(name)}. Pass a test file, a directory, a source file, part of a test's ` +
            'path, or a suite from test/runner/suites.ts.',
        ),
    )
  const separate = new Set(selections.flatMap((selection) => selection.separate))
  // The `cases` suite runs only the long cases of its files, so their quick tests can still be selected.
  const inSuites = new Set(suiteJobs.flat().flatMap(({ args, files }) => (args.includes('--long') ? [] : files)))
  const remaining = (kind: 'shared' | 'omitted'): string[] =>
    [...new Set(selections.flatMap((selection) => selection[kind]))].filter(
      (file) => !separate.has(file) && !inSuites.has(file),
    )
  const omitted = remaining('omitted')
  if (omitted.length > 0) {
    const more = omitted.length > maxListedFiles ? [`and ${omitted.length - maxListedFiles} more`] : []
    const list = [...omitted.slice(0, maxListedFiles), ...more].join('\n  ')
    console.log(`These long tests match, but only run if you name each file:\n  ${list}\n`)
  }
  const shared = sharedJobs('selected', remaining('shared'), ...shortRunV8Flags, 'test/quick.ts')
  const jobs = [...suiteJobs.flat(), ...shared, ...[...separate].map(fileJob)]
  if (jobs.length === 0) exitWithUsageError('No quick test matches, so nothing was run.')
  return [...new Map(jobs.map((job) => [`${job.name} ${job.files.join()}`, job])).values()]
}

/**
 * Takes the first job that can start. CPU-heavy files never run concurrently, so if only those are left, one slot runs
 * them all.
 */
function takeNextJob(slot: number): Job | undefined {
  const isCpuHeavy = (job?: Job): boolean => job !== undefined && cpuHeavyFiles.includes(job.name)
  const isCpuHeavyRunning = running.some((job, other) => other !== slot && isCpuHeavy(job))
  const at = pendingJobs.findIndex((job) => !(isCpuHeavyRunning && isCpuHeavy(job)))
  return (running[slot] = at < 0 ? undefined : pendingJobs.splice(at, 1)[0])
}

/** Returns the jobs of a suite, or none if there is no such suite. */
function jobsForSuite(name: string, quick = quickFiles()): Job[] {
  if (name === 'web') return webJobs()
  if (name === 'quick') return sharedJobs(name, quick, ...shortRunV8Flags, 'test/quick.ts')
  if (name === 'cases') return sharedJobs(name, quick.filter(hasLongCases), 'test/quick.ts', '--long')
  const jobs = getSuiteFiles(name).map(fileJob)
  return name === 'long' ? [...jobsForSuite('cases'), ...jobs] : jobs
}

function fileJob(file: string): Job {
  return { name: file, args: [file], files: [file] }
}

function webJobs(): Job[] {
  const files = quickFiles().filter((file) => httpDependentDirs.includes(getTopLevelDir(file)))
  return ['quick', 'cases'].flatMap((name) => jobsForSuite(name, files))
}

function sharedJobs(suite: string, files: readonly string[], ...command: string[]): Job[] {
  return groupByProcess(files).map(([group, dirs]) => ({
    name: `${suite}/${group}`,
    args: [...command, ...dirs],
    files: files.filter((file) => dirs.includes(getTopLevelDir(file))),
  }))
}

async function run({ name, args, files }: Job, slot: number): Promise<void> {
  const startedAt = performance.now()
  const report = new Report(name, startedAt)
  reports.push(report)
  const path = join(logDir, `${name.replaceAll(/[/\\]/g, '-')}.tap`)
  const log = createWriteStream(path)
  // `TAP_JOB_ID` selects a port range, and includes the process ID so that two runners are unlikely to share one.
  // `XDG_STATE_HOME` keeps the journals of file receivers out of the home directory.
  const own = { TAP_JOB_ID: String(process.pid + slot), XDG_STATE_HOME: join(projectRoot, '.tap/state') }
  const selection = { TELEPATHINE_TEST_FILES: files.join('\n') }
  const env = { TAP_TIMEOUT: String(fileTimeoutMs / 1_000), ...process.env, ...testEnv, ...own, ...selection }
  const child = spawn(process.execPath, [...loaderFlags, ...args], { env, stdio: ['ignore', 'pipe', 'pipe'] })
  let stderr = ''
  let hang: string | undefined
  const silence = setTimeout(() => {
    hang = `SIGKILL after ${noOutputTimeoutMs / 1_000} s without output`
    child.kill('SIGKILL')
    // A process that the test left behind may hold the pipes open.
    child.stdout.destroy()
    child.stderr.destroy()
  }, noOutputTimeoutMs)
  createInterface({ input: child.stdout }).on('line', (line) => {
    silence.refresh()
    log.write(`${line}\n`)
    report.read(line, performance.now())
  })
  child.stderr.setEncoding('utf8').on('data', (text: string) => {
    log.write(text)
    stderr = (stderr + text).slice(-4_000)
  })
  const [code, signal] = (await once(child, 'close')) as [number | null, string]
  clearTimeout(silence)
  log.end()
  report.end(hang ?? code ?? signal, performance.now())

  const { passed, failures } = report
  const outcome = failures.length === 0 ? 'ok    ' : 'FAILED'
  progress.erase()
  console.log(`${outcome} ${seconds(performance.now() - startedAt)}  ${name}: ${passed} passed`)
  for (const { name, details } of failures.slice(0, maxDetailedFailures)) {
    console.log(`\n${[name, ...details.slice(0, 80)].map((line) => line.slice(0, 400)).join('\n    ')}`)
  }
  if (failures.length > 0) console.log(`${stderr}\nThe full output is in ${path}\n`)
}

/** Prints the summary, and returns whether the run passed. */
function summarize(): boolean {
  const slowest = reports
    .flatMap(({ times }) => [...times])
    .sort(([, a], [, b]) => b - a)
    .slice(0, 10)
  console.log('\nSlowest files:')
  for (const [file, ms] of slowest) console.log(`${seconds(ms)}  ${file}`)
  console.log()
  const leftOut = reports.flatMap((report) => report.leftOut)
  const failed = reports.flatMap(({ failures }) => failures.map(({ name }) => name))
  if (options.complete) failed.push(...leftOut)
  else for (const name of leftOut) console.log(`skipped: ${name}`)
  for (const { mode, bytes } of options.compress ? readSavings() : []) {
    console.log(`compression saved ${bytes} bytes (${mode})`)
    if (bytes === 0) failed.push(`nothing was compressed (${mode})`)
  }
  for (const name of failed) console.log(`failed: ${name.slice(0, 400)}`)
  const passed = reports.reduce((sum, report) => sum + report.passed, 0)
  const skipped = reports.reduce((sum, report) => sum + report.skipped, 0)
  console.log(`${passed} passed, ${failed.length} failed, ${skipped} skipped`)
  return failed.length === 0
}

function seconds(ms: number): string {
  return `${(ms / 1_000).toFixed(1).padStart(6)} s`
}
