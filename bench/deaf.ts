/**
 * Measures how long all others take to drop a member that can send, but receives nothing. Each round has a new
 * cluster, in which each member has sent to all. Needs root and nftables.
 *
 *     node --import tsx bench/deaf.ts [--rivals] [deaf-8]
 */
import { loseOne } from './lib/failure-clusters.js'
import { startFirewall } from './lib/firewall.js'
import { anew, inTurns } from './lib/in-turns.js'
import { readArguments, report } from './lib/report.js'

const args = readArguments(['deaf-8'])
await startFirewall()

const sides = { ours: anew(() => loseOne('ours', 8, 'deaf')), serf: anew(() => loseOne('serf', 8, 'deaf')) }
const columns = await inTurns<'ms'>(args, sides, { rounds: args.repetitions ?? 3 })
const name = 'a member receives nothing, until the last of 7 others has dropped it'
report('deaf', [{ id: 'deaf-8', name, unit: 'ms', ...columns('ms') }], args)
process.exit()
