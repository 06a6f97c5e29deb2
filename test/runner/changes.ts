/**
 * Selects which CI jobs to run for a set of changed files. The `.ci/deep` script calls these jobs "parts". When run as
 * a program, this file reads NUL-terminated paths from stdin.
 */
import { text } from 'node:stream/consumers'
import { getSuiteFiles, hasLongCases, suiteOf, testFiles } from './suites.js'

const packagingParts = 'archive laptop guides bundlers projects runtimes'
const protocolParts = 'long seeds search simulation cost fuzz upgrade network kubernetes'
const socketParts = `${protocolParts} nodes laptop runtimes programs guides-package compression`
const durableParts = 'long search simulation cost fuzz brokers newer postgres redis upgrade network'
/**
 * The `.ci/deep` parts that run code from the guides, including behind proxies, in the browser and with each queue
 * driver.
 */
const guideParts = 'guides-package programs-examples network browser postgres-engine long-others projects laptop cases'
const layerParts = 'long-others programs guides-package runtimes'

/**
 * The `.ci/deep` parts that a changed file affects, by path prefix. The first matching prefix applies, and a path
 * without a match affects all parts. A change in a source directory also affects the parts that run that directory's
 * tests.
 */
export const partsByPath: Readonly<Record<string, string>> = {
  'lib/gossip/': protocolParts,
  'lib/maps/': `${protocolParts} ${layerParts}`,
  'lib/net/': socketParts,
  'lib/host/': socketParts,
  'lib/peer/': `${socketParts} oldest`,
  'lib/work/': `${durableParts} ${layerParts} seeds browser oldest`,
  'lib/queue/': `${durableParts} ${layerParts} nodes bundlers projects oldest`,
  'lib/entities/': `${layerParts} long-work search-work simulation-seeds postgres browser`,
  'lib/store-adapters/': `${layerParts} cost postgres redis bundlers nodes oldest`,
  'lib/socketio/': `${layerParts} network browser upgrade-restarts nodes oldest`,
  'lib/http/': `${layerParts} network kubernetes browser fuzz nodes bundlers oldest`,
  'lib/metrics/': `${layerParts} browser`,
  'lib/dashboard/': 'browser bundlers',
  'lib/apps/': `${layerParts} fuzz nodes`,
  'lib/files/': `${layerParts} nodes`,
  'lib/nanite/': layerParts,
  'lib/netcluster/': `${layerParts} fuzz nodes`,
  'lib/pubsub/': `${layerParts} redis`,
  'lib/servent/': layerParts,
  'lib/cli/': `${layerParts} archive seeds network`,
  'simulation/README.md': 'guides-package programs-examples browser',
  'simulation/': 'long seeds search programs guides-package browser',
  'examples/': 'programs guides-package browser network redis oldest',
  'build/': `${packagingParts} cost audit browser`,
  'bench/': 'cost',
  'test/search/': 'seeds search simulation-seeds cases',
  'test/kubernetes/': 'kubernetes',
  'docs/api/': '',
  'docs/kubernetes.md': `${guideParts} kubernetes`,
  'docs/machines.md': `${guideParts} kubernetes`,
  'docs/runtimes.md': `${guideParts} oldest`,
  'docs/': guideParts,
  'README.md': 'long-others guides programs bundlers archive browser laptop',
  'CONTRIBUTING.md': 'guides-package',
  'SECURITY.md': 'guides-package',
  'ALGORITHM.md': '',
  'ARCHITECTURE.md': '',
  'CHANGELOG.md': '',
  '.github/': '',
}

/**
 * The `.ci/deep` parts that rerun test files against other software versions or against the built package, by path
 * prefix.
 */
export const rerunPartsByPath: Readonly<Record<string, string>> = {
  'test/queue/postgres/': 'postgres-routes postgres-newest-engine',
  'test/cluster/postgres.': 'postgres-newest',
  'test/queue/amqp/': 'newer',
  'test/queue/jetstream/': 'newer',
  'test/queue/engine.': 'newer',
  'test/gossip/joining/leaving.': 'nodes',
  'test/docs.': 'guides-package bundlers laptop',
}

/** Returns the names of the `.ci/deep` parts that the changed paths affect, or `['all']`. */
export function getAffectedParts(paths: readonly string[]): string[] {
  const tests = testFiles()
  const parts = paths.flatMap((path) => {
    if (tests.includes(path)) return [...suitesOf(path), ...getRerunParts(path)]
    const start = Object.keys(partsByPath).find((each) => path.startsWith(each))
    if (start === undefined) return 'all'
    const ownTests = tests.filter((file) => file.startsWith(`test/${start.replace(/^lib\//, '')}`))
    // Slow tests defined with `long()` can use library code from any directory, so always include their suite.
    const cases = /^(lib|simulation)\//.test(path) ? ['cases'] : []
    return [...partsByPath[start]!.split(' '), ...ownTests.flatMap(suitesOf), ...cases]
  })
  return parts.includes('all') ? ['all'] : [...new Set(parts)].filter(Boolean).sort()
}

function suitesOf(file: string): string[] {
  const suites = [suiteOf(file), hasLongCases(file) ? 'cases' : undefined]
  return suites.filter((suite): suite is string => suite !== undefined && suite !== 'quick' && suite !== 'gate')
}

function getRerunParts(file: string): string[] {
  const suite = suiteOf(file)
  const forced = getSuiteFiles('compression').includes(file) ? ['compression'] : []
  if (suite === 'quick') return ['nodes', 'archive', 'laptop', ...forced]
  const listed = Object.entries(rerunPartsByPath).flatMap(([start, parts]) =>
    file.startsWith(start) ? parts.split(' ') : [],
  )
  return [...(suite === 'gate' ? ['nodes-20'] : []), ...listed, ...forced]
}

if (process.argv[1] === import.meta.filename) {
  console.log(getAffectedParts((await text(process.stdin)).split('\0').filter(Boolean)).join(' '))
}
