// Copies a `persistShared` directory, collapsing each counter into a single share. It can also rename the cluster.
//
//   node examples/collapse-counters.js ./data ./new-data               for the default cluster name
//   node examples/collapse-counters.js ./data ./new-data shop          for the cluster "shop"
//   node examples/collapse-counters.js ./data ./new-data shop store    also renames it to "store"
//
// Follow the steps in docs/persistence.md: all peers must be stopped, and if one loads an old directory afterward, its
// increments are counted twice.
import { existsSync, mkdirSync, readdirSync } from 'node:fs'
import { Telepathine } from 'telepathine'

const usage = 'usage: node collapse-counters.js <directory> <new-directory> [cluster] [new-cluster]'
// The highest key and value limits that a peer accepts, so that the original cluster's settings don't matter.
const limits = { maxKeyBytes: 2 ** 14, maxValueBytes: 2 ** 30, maxSharedBytes: Number.MAX_SAFE_INTEGER }

const args = process.argv.slice(2)
if (args.length < 2 || args.length > 4 || args.some((arg) => arg === '' || arg.startsWith('-'))) fail(usage, 2)
const [directory, newDirectory, cluster = 'telepathine', newCluster = cluster] = args

try {
  checkDirectories()
  await collapse(
    { ...limits, cluster, persistShared: directory },
    { ...limits, cluster: newCluster, persistShared: newDirectory },
  )
} catch (error) {
  fail(error.message)
}

function checkDirectories() {
  if (!existsSync(directory) || !readdirSync(directory).some((name) => name.endsWith('.shared'))) {
    fail(`no saved data in ${directory}; pass a peer's persistShared directory`)
  }
  // Only the first start reports a damaged file, so a retry would otherwise succeed with data missing.
  const damaged = readdirSync(directory).find((name) => name.endsWith('.damaged'))
  if (damaged) fail(`${directory} has the damaged file ${damaged}; restore a backup, or delete it to copy what is left`)
  // A second run into the same directory would double the counters.
  if (existsSync(newDirectory)) fail(`${newDirectory} already exists; pass a path that doesn't exist yet`)
}

async function collapse(from, to) {
  // Only `change` events include expiry times, so load the data once to learn which maps to listen to.
  const listing = await createPeer(from).start().joined()
  await listing.stop()
  const source = createPeer(from)
  const expiries = new Map()
  for (const name of listing.mapNames()) {
    source.map(name).on('change', (key, value, by, expiresAt) => expiries.set(`${name}\0${key}`, expiresAt))
  }
  await source.start().joined()

  mkdirSync(to.persistShared) // Throws if a concurrent run has created it.
  const target = await createPeer(to).start().joined()
  for (const name of source.mapNames()) {
    for (const [key, value] of source.map(name)) target.map(name).set(key, value, expiries.get(`${name}\0${key}`))
  }
  for (const name of source.counterNames()) {
    const { value } = source.counter(name)
    if (value !== 0) target.counter(name).add(value)
  }
  await target.flushShared()
  console.log('Copied maps:', target.mapNames().length, 'counters:', target.counterNames().length)
  await Promise.all([source.stop(), target.stop()])
}

// A peer starts even if it can't load all of its files, and reports that with an `error` event.
function createPeer(options) {
  return new Telepathine(0, [], options).on('error', (error) => fail(error.message))
}

function fail(message, exitCode = 1) {
  console.error(message)
  process.exit(exitCode)
}
