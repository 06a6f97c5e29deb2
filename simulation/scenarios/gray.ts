import { seededRandom } from '../../lib/common/pure/random.js'
import type { Violation } from '../checks/checker.js'
import type { FaultResults } from '../report/fault-table.js'
import { Trace } from '../report/trace.js'
import type { ConditionChanges } from '../world/conditions.js'
import { choices } from './choices.js'
import { GrayFailureRun, type GrayFault } from './gray-run.js'
import type { Scenario } from './scenario.js'

const blocked: ConditionChanges = { datagrams: false, streams: false }
const lossy: ConditionChanges = { loss: 0.8 }
/** The minimum MTU for IPv6, which is common in tunnels. */
const tunnelMtu: ConditionChanges = { mtu: 1_280 }

const faults: readonly GrayFault[] = [
  { name: 'deaf', inbound: blocked },
  { name: 'mute', outbound: blocked },
  { name: 'loss-in', inbound: lossy },
  { name: 'loss-out', outbound: lossy },
  { name: 'hole', inbound: blocked, outbound: blocked, hitsOneLink: true },
  { name: 'mtu', inbound: tunnelMtu, outbound: tunnelMtu },
]

/**
 * Tests gray failures, in which one peer's network partially fails while the other peers make calls and write values.
 * Each fault gets a new cluster, so that no suspicion or fallback carries over from the previous one. The cluster must
 * converge after each fault.
 */
export const gray: Scenario = {
  ...choices.gray,
  chartTitle: 'Healthy peers that consider the sick peer alive, during each fault in turn',
  async run({ seed, peers = 10, loss = 0, latencyMs, seconds = 30 }, progress) {
    const sick = seededRandom(seed).fork('gray').below(peers)
    const rows: FaultResults[] = []
    const violations: Violation[] = []
    const curve: (readonly [number, number])[] = []
    const trace = new Trace()
    let virtualMs = 0
    for (const [i, fault] of faults.entries()) {
      const title = `fault ${i + 1} of ${faults.length}, ${fault.name}`
      const run = new GrayFailureRun({ seed, peers, loss, latencyMs }, sick, (line) => progress(`${title}: ${line}`))
      rows.push(await run.measure(fault, seconds))
      for (const one of run.sim.violations) violations.push({ ...one, atMs: virtualMs + one.atMs })
      for (const [ms, share] of run.curve) curve.push([virtualMs + ms, share])
      trace.text(run.sim.trace)
      virtualMs += run.elapsedMs
    }
    const convergedMs = Math.max(...rows.map((row) => row.convergedMs ?? Infinity))
    const isConverged = convergedMs < Infinity
    return {
      figures: { peers, loss, faultSeconds: seconds, ...(isConverged && { convergedMs }) },
      faults: rows,
      violations,
      isConverged,
      virtualMs,
      trace: String(trace),
      curve,
    }
  },
}
