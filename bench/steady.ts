/**
 * Counts false `peer:stop` events among eight busy peers, each in its own process. For ten minutes, every peer sets a
 * 100-byte value and publishes an event every 50 ms.
 *
 * ```
 * node --import tsx bench/steady.ts [--json] [--minutes 10]
 * ```
 */
import { ProcessCluster } from './lib/cluster.js'
import { readArguments, report, log } from './lib/report.js'
import { summarize } from './lib/sample.js'
import { now, sleep } from './lib/time.js'

const args = readArguments()
const minutes = args.minutes ?? 10

const cluster = await ProcessCluster.start('ours', 8)
await cluster.all((child) => child.call('changes'))
await cluster.all((child) => child.call('busy', 50))
let stops = 0
const before = await cluster.all((child) => child.call('usage'))
const end = now() + minutes * 60_000
while (now() < end) {
  await sleep(Math.min(30_000, end - now()))
  for (const changes of await cluster.all((child) => child.call('changes'))) stops += changes.stops.length
  log(`${Math.ceil((end - now()) / 1_000)} s left, ${stops} false peer:stop`)
}
const after = await cluster.all((child) => child.call('usage'))
const cpu = after.map((usage, i) => {
  const initial = before[i] ?? usage
  return ((usage.cpuMs - initial.cpuMs) / (usage.time - initial.time)) * 100
})
await cluster.end()

report(
  'steady',
  [
    { name: `false peer:stop in ${minutes} min`, unit: 'count', ours: summarize([stops]) },
    { name: 'CPU of each busy peer', unit: '% of a core', ours: summarize(cpu) },
  ],
  args,
)
process.exit()
