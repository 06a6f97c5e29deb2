/**
 * Selects the parts of `.ci/deep` that are affected by changed files. When run as a program, it reads NUL-terminated
 * paths from stdin.
 */
import { text } from 'node:stream/consumers'
import { filesOf, hasLongCases, releaseSuiteOf, suiteOf, testFiles } from './suites.js'

const packaging = 'archive laptop guides bundlers projects runtimes'
const protocol = 'long seeds search simulation cost fuzz releases upgrade network kubernetes'
const sockets = `${protocol} nodes laptop runtimes programs guides-package compression`
const durable = 'long search simulation cost fuzz brokers newer postgres redis releases upgrade network'
/** The parts that run code from the guides, including behind proxies, in the browser and with each queue driver. */
const guides = 'guides-package programs-examples network browser postgres-engine long-others projects laptop cases'
const layer = 'long-others programs guides-package runtimes'

/**
 * The affected parts, by path prefix. The first matching row applies, and a path without a match affects all parts. A
 * source directory also affects the parts that run its own tests.
 */
export const partsByPath: Readonly<Record<string, string>> = {
  'lib/gossip/': protocol,
  'lib/maps/': `${protocol} ${layer}`,
  'lib/net/': sockets,
  'lib/host/': sockets,
  'lib/peer/': sockets,
  'lib/work/': `${durable} ${layer} seeds browser`,
  'lib/queue/': `${durable} ${layer} nodes bundlers projects`,
  'lib/entities/': `${layer} long-work search-work simulation-seeds postgres browser`,
  'lib/store-adapters/': `${layer} cost postgres redis bundlers nodes`,
  'lib/socketio/': `${layer} network browser upgrade-restarts nodes`,
  'lib/http/': `${layer} network kubernetes browser fuzz nodes bundlers`,
  'lib/metrics/': `${layer} browser`,
  'lib/dashboard/': 'browser bundlers',
  'lib/apps/': `${layer} fuzz nodes`,
  'lib/files/': `${layer} nodes`,
  'lib/nanite/': layer,
  'lib/netcluster/': `${layer} fuzz nodes`,
  'lib/pubsub/': `${layer} redis`,
  'lib/servent/': layer,
  'lib/cli/': `${layer} archive seeds network`,
  'simulation/': 'long seeds search releases programs guides-package browser',
  'examples/': 'programs guides-package browser network redis',
  'build/': `${packaging} cost audit browser`,
  'bench/': 'cost',
  'test/search/': 'seeds search simulation-seeds releases-simulated cases',
  'test/kubernetes/': 'kubernetes',
  'docs/api/': '',
  'docs/machines.md': `${guides} kubernetes`,
  'docs/': guides,
  'README.md': 'long-others guides programs bundlers archive browser laptop',
  'CONTRIBUTING.md': 'guides-package',
  'SECURITY.md': 'guides-package',
  'ALGORITHM.md': '',
  'ARCHITECTURE.md': '',
  'CHANGELOG.md': '',
  '.github/': '',
}

/** The parts that rerun test files against other versions of a program or against the built package, by path prefix. */
export const repeats: Readonly<Record<string, string>> = {
  'test/queue/postgres/': 'postgres-routes postgres-newest-engine',
  'test/cluster/postgres.': 'postgres-newest',
  'test/queue/amqp/': 'newer',
  'test/queue/jetstream/': 'newer',
  'test/queue/engine.': 'newer',
  'test/gossip/joining/leaving.': 'nodes',
  'test/docs.': 'guides-package bundlers laptop',
}

/** Returns the names of the `.ci/deep` parts that the changed paths affect, or `['all']`. */
export function partsOf(paths: readonly string[]): string[] {
  const tests = testFiles()
  const parts = paths.flatMap((path) => {
    if (tests.includes(path)) return [...suitesOf(path), ...repeatsOf(path)]
    const start = Object.keys(partsByPath).find((each) => path.startsWith(each))
    if (start === undefined) return 'all'
    const ownTests = tests.filter((file) => file.startsWith(`test/${start.replace(/^lib\//, '')}`))
    // A long case in any directory may use this code.
    const cases = /^(lib|simulation)\//.test(path) ? ['cases'] : []
    return [...partsByPath[start]!.split(' '), ...ownTests.flatMap(suitesOf), ...cases]
  })
  return parts.includes('all') ? ['all'] : [...new Set(parts)].filter(Boolean).sort()
}

function suitesOf(file: string): string[] {
  const suites = [suiteOf(file), releaseSuiteOf(file), hasLongCases(file) ? 'cases' : undefined]
  return suites.filter((suite): suite is string => suite !== undefined && suite !== 'quick' && suite !== 'gate')
}

function repeatsOf(file: string): string[] {
  const suite = suiteOf(file)
  const forced = filesOf('compression').includes(file) ? ['compression'] : []
  if (suite === 'quick') return ['nodes', 'archive', 'laptop', ...forced]
  const listed = Object.entries(repeats).flatMap(([start, parts]) => (file.startsWith(start) ? parts.split(' ') : []))
  return [...(suite === 'gate' ? ['nodes-20'] : []), ...listed, ...forced]
}

if (process.argv[1] === import.meta.filename) {
  console.log(partsOf((await text(process.stdin)).split('\0').filter(Boolean)).join(' '))
}
