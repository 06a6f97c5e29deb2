/**
 * Measures how fast the simulator runs an idle cluster of 1,000 peers.
 *
 *     node --import tsx bench/simulator.ts [--quick] [--json] [--repetitions 3]
 */
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import { benchDir } from './lib/directories.js'
import { readArguments, report } from './lib/report.js'
import { summarize } from './lib/sample.js'

const args = readArguments()
const repetitions = args.repetitions ?? 3
const peerCount = args.quick ? 100 : 1_000
const peersLabel = `${peerCount.toLocaleString('en')} peers`
const command = ['--import', 'tsx', 'lib/cli/main.ts', 'simulate', 'idle', '--seconds', '10', '--json']

/** The fields of the scenario's output that this benchmark uses. */
interface SimulationOutput {
  readonly wallVirtualSecondsPerSecond: number
  readonly wallVirtualSecondsPerCpuSecond: number
  readonly wallMs: number
}

const outcomes = Array.from(
  { length: repetitions },
  () =>
    JSON.parse(
      execFileSync(process.execPath, [...command, '--peers', String(peerCount)], {
        cwd: join(benchDir, '..'),
        encoding: 'utf8',
        stdio: ['ignore', 'pipe', 'ignore'],
      }),
    ) as SimulationOutput,
)

report(
  'simulator',
  [
    {
      name: `virtual time of ${peersLabel} in a second, idle`,
      unit: 's',
      better: 'more',
      ours: summarize(outcomes.map((each) => each.wallVirtualSecondsPerSecond)),
    },
    {
      name: 'the same in a second of CPU time',
      unit: 's',
      better: 'more',
      ours: summarize(outcomes.map((each) => each.wallVirtualSecondsPerCpuSecond)),
    },
    {
      name: `${peersLabel} started, and idle for 25 virtual seconds`,
      unit: 's',
      ours: summarize(outcomes.map((each) => each.wallMs / 1_000)),
      note:
        'each simulated peer runs the real protocol, with 125 bytes of its own about every other. 10,000 peers are ' +
        '100 million pairs, which do not fit the goal of 8 GB and five minutes; see simulation/README.md',
    },
  ],
  args,
)
process.exit()
