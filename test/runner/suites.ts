/** Assigns each test file to one suite. */
import { readdirSync, readFileSync } from 'node:fs'
import { join, sep } from 'node:path'

export const projectRoot = join(import.meta.dirname, '../..')

/** Environment variables for all tests. .taprc duplicates them for `npx tap`. */
export const testEnv = { TELEPATHINE_CHECKS: '1', TAP_TYPE_STRIP_ONLY: '1' } as const

/** The long tests that `.ci/run` runs. Slow files come first, so that no core is idle at the end. */
export const gateFiles: readonly string[] = [
  'common/disk/stored',
  'queue/postgres/engine',
  'peer/serving/user-server',
  'cluster/upgrade',
  'cluster/deploy',
  'queue/postgres/schema',
  'queue/lmdb/engine',
  'package/surface',
  'cluster/signed',
  'socketio/index',
  'fuzz/fuzz',
  'search/switches',
  'runner/parts',
  'cluster/hostile',
  'peer/shutdown/other-handlers',
  'peer/shutdown/own-port-servers',
  'peer/shutdown/hooks',
  'peer/shutdown/peer-shutdown',
  'cluster/sealed',
  'queue/authorities',
  'peer/serving/server-clients',
  'peer/serving/fastify',
].map((name) => `test/${name}.long.test.ts`)

/**
 * All other long tests, grouped by the part of `.ci/deep` that runs them. Each entry is a path prefix, and a file
 * belongs to the first part that matches. Slow files come first.
 */
export const deepSuites: Readonly<Record<string, readonly string[]>> = {
  'brokers-engines': ['test/queue/engine.', 'test/queue/amqp/', 'test/queue/jetstream/'],
  'brokers-faults': ['test/queue/locks.', 'test/cluster/durable.', 'test/work/schedules/scheduler.'],
  'postgres-engine': ['test/cluster/postgres.long.', 'test/cluster/postgres-upgrade.', 'test/queue/postgres/'],
  'postgres-faults': ['test/cluster/postgres.deep.'],
  'postgres-entities': ['test/cluster/entities.deep.', 'test/cluster/stores.deep.'],
  'upgrade-releases': ['test/cluster/upgrade.deep.'],
  'upgrade-restarts': ['test/cluster/restarts.', 'test/cluster/deploy.deep.', 'test/cluster/counter-handoff.long.'],
  'simulation-large': [
    'test/simulation/scenarios/cluster.',
    'test/simulation/scenarios/chaos.deep.',
    'test/gossip/joining/joining.deep.',
  ],
  'simulation-seeds': ['test/search/', 'test/simulation/'],
  network: ['test/cluster/namespaces.', 'test/cluster/proxies.', 'test/socketio/recovery/recovery.deep.'],
  kubernetes: ['test/kubernetes/'],
  browser: ['test/build/site/', 'test/dashboard/', 'test/cluster/chat.'],
  'programs-examples': [
    'test/docs.',
    'test/examples.',
    'test/cluster/apps.',
    'test/cluster/guide-startup.',
    'test/cluster/collapse-counters.',
    'test/cluster/editor.',
    'test/cluster/graphql.',
    'test/cluster/nest.',
  ],
  'programs-commands': ['test/cli/'],
  'guides-install': ['test/readme.'],
  'long-core': ['test/gossip/', 'test/host/', 'test/common/', 'test/cluster/authority.'],
  'long-work': ['test/cluster/entities', 'test/work/', 'test/queue/', 'test/entities/'],
  'long-others': ['test/'],
}

/** CPU-heavy files, which run one at a time because any two of them would miss their deadlines on two cores. */
export const cpuHeavyFiles: readonly string[] = [
  'test/cluster/postgres.deep.test.ts',
  'test/cluster/entities.deep.test.ts',
  'test/cluster/stores.deep.test.ts',
  'test/cluster/upgrade.deep.test.ts',
  'test/cluster/restarts.long.test.ts',
  'test/gossip/joining/joining.deep.test.ts',
  'test/simulation/scenarios/cluster.long.test.ts',
  'test/socketio/recovery/recovery.deep.test.ts',
]

/** The quick tests in these directories depend on the HTTP implementation of each Node.js version. */
export const httpDependentDirs: readonly string[] = ['store-adapters']

/**
 * Groups of directories whose quick tests share a process. All remaining directories form one more group. Sharing saves
 * time, because each process takes seconds to load and optimise the library. Slow groups come first, so that no core is
 * idle at the end.
 */
const processGroups: Readonly<Record<string, readonly string[]>> = {
  calls: ['work', 'entities', 'store-adapters', 'servent', 'nanite', 'pubsub', 'queue'],
  protocol: ['maps', 'host', 'gossip', 'simulation', 'search', 'fuzz', 'peer', 'cluster'],
  sockets: ['socketio', 'net', 'http', 'netcluster'],
}

/** Groups the directories of the given files by the process that runs them. */
export function groupByProcess(files: readonly string[]): [name: string, dirs: string[]][] {
  const left = new Set(files.map(getTopLevelDir))
  return Object.entries({ ...processGroups, others: [...left] })
    .map(([name, dirs]): [string, string[]] => [name, dirs.filter((dir) => left.delete(dir))])
    .filter(([, dirs]) => dirs.length > 0)
}

/** Whether a file of quick tests also defines slow tests, which it does by importing `test/fixtures/long.ts`. */
export function hasLongCases(file: string): boolean {
  return /^import .*\/long\.js'$/m.test(readFileSync(join(projectRoot, file), 'utf8'))
}

/** Lists the TypeScript files under a directory, with paths relative to the project root. */
export function listSourceFiles(dir: string): string[] {
  return readdirSync(join(projectRoot, dir), { recursive: true, encoding: 'utf8' })
    .filter((file) => file.endsWith('.ts'))
    .map((file) => `${dir}/${file.replaceAll(sep, '/')}`)
    .sort()
}

const allTests = listSourceFiles('test').filter((file) => file.endsWith('.test.ts'))

export function testFiles(): string[] {
  return [...allTests]
}

export function isLong(file: string): boolean {
  return /\.(long|deep)\.test\.ts$/.test(file)
}

export function quickFiles(): string[] {
  return testFiles().filter((file) => !isLong(file))
}

/** Returns the top-level directory under `test` that contains a file, or `.` for files directly in `test`. */
export function getTopLevelDir(file: string): string {
  const [, dir = '', name] = file.split('/')
  return name === undefined ? '.' : dir
}

/**
 * Returns the test files that the `compression` suite reruns with compression forced on. Tests of the `compress` option
 * itself are excluded, because they check its default.
 */
function socketFiles(): string[] {
  const inGate = gateFiles.filter((file) => ['cluster', 'peer', 'socketio'].includes(getTopLevelDir(file)))
  const others = testFiles().filter(
    (file) => getTopLevelDir(file) === 'net' || file.startsWith('test/cluster/authority.'),
  )
  return [...inGate, ...others].filter((file) => !file.includes('compression'))
}

/** Returns the files in a suite, or an empty list for an unknown suite. `long` includes `gate` and all deep suites. */
export function getSuiteFiles(suite: string): string[] {
  if (suite === 'long') return testFiles().filter(isLong)
  if (suite === 'gate') return [...gateFiles]
  if (suite === 'compression') return socketFiles()
  const files = testFiles().filter((file) => suiteOf(file) === suite)
  if (files.length === 0) return []
  const first = (deepSuites[suite] ?? []).flatMap((start) => files.filter((file) => file.startsWith(start)))
  return [...new Set([...first, ...files])]
}

export function suiteOf(file: string): string {
  if (!isLong(file)) return 'quick'
  if (gateFiles.includes(file)) return 'gate'
  return Object.entries(deepSuites).find(([, starts]) => starts.some((start) => file.startsWith(start)))![0]
}
