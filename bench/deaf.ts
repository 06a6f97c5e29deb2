/**
 * Measures how long it takes for all other members to detect a one-way failure, in which a member can send but receives
 * nothing. Each round uses a new cluster, in which every member has already sent to all the others. Requires root and
 * nftables.
 *
 * ```
 * node --import tsx bench/deaf.ts [--rivals] [deaf-8]
 * ```
 */
import { measureOneFailure } from './lib/failure-clusters.js'
import { startFirewall } from './lib/firewall.js'
import { withoutSetup, runInterleaved } from './lib/interleave.js'
import { readArguments, report } from './lib/report.js'

const args = readArguments(['deaf-8'])
await startFirewall()

const starters = {
  ours: withoutSetup(() => measureOneFailure('ours', 8, 'deaf')),
  serf: withoutSetup(() => measureOneFailure('serf', 8, 'deaf')),
}
const columns = await runInterleaved<'ms'>(args, starters, { rounds: args.repetitions ?? 3 })
const name = 'a member receives nothing, until the last of 7 others has dropped it'
report('deaf', [{ id: 'deaf-8', name, unit: 'ms', ...columns('ms') }], args)
process.exit()
