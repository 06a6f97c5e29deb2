/**
 * Measures how long it takes for all survivors to detect that a member's process was killed, or frozen with SIGSTOP.
 * Each round uses a new cluster, in which every member has already sent a message to all the others. The `return`
 * scenario measures how long a frozen peer takes to recover.
 *
 * ```
 * node --import tsx bench/death.ts [--rivals] [kill-8 kill-32 stop-8 return]
 * ```
 */
import { ProcessCluster, type Member } from './lib/cluster.js'
import { measureOneFailure, preFailureDelayMs } from './lib/failure-clusters.js'
import { withoutSetup, runInterleaved } from './lib/interleave.js'
import { readArguments, report, log, type MetricResult } from './lib/report.js'
import { summarize } from './lib/sample.js'
import { now, sleep, until } from './lib/time.js'

const args = readArguments(['kill-8', 'kill-32', 'stop-8', 'return'])

/**
 * Records when each surviving peer detects that a frozen peer (the victim) is gone or back. A `peer:stop` event for any
 * other peer is a false positive.
 */
class DetectionTracker {
  readonly times = new Map<string, number>()
  falsePositives = 0

  /**
   * Reads new events from all survivors. Returns whether every one of them has emitted `peer:stop` (or `peer:start`,
   * depending on `change`) for the victim.
   */
  async poll(cluster: ProcessCluster, victim: string, change: 'stops' | 'starts'): Promise<boolean> {
    await cluster.all(async (child, index) => {
      const changes = await child.call('changes')
      this.falsePositives += changes.stops.filter(({ peer }) => peer !== victim).length
      const noticed = changes[change].find(({ peer }) => peer === victim)
      const survivor = cluster.members[index]?.name ?? ''
      if (noticed !== undefined && !this.times.has(survivor)) this.times.set(survivor, noticed.time)
    })
    return this.times.size === cluster.members.length
  }

  get last(): number {
    return Math.max(...this.times.values())
  }
}

let falsePositives = 0

interface RecoveryTimes {
  back: number[]
  converged: number[]
}

/**
 * Repeatedly freezes a random member. Measures how long it takes to rejoin, and to catch up on the changes that it
 * missed.
 */
async function measureRecovery(count: number, times: number): Promise<RecoveryTimes> {
  const cluster = await ProcessCluster.start('ours', count)
  const result: RecoveryTimes = { back: [], converged: [] }
  for (let i = 0; i < times; i++) {
    await sleep(preFailureDelayMs)
    const index = Math.floor(Math.random() * cluster.members.length)
    const own = (cluster.members[index] as Member).name
    await (cluster.members[index] as Member).child.call('set', 0, 'own', `before ${i}`)
    await sleep(500)
    await cluster.all((child) => child.call('changes'))
    const victim = cluster.remove(index)
    const down = new DetectionTracker()
    victim.child.signal('SIGSTOP')
    await until(`${own} is known to be silent`, () => down.poll(cluster, own, 'stops'), 20_000, 100)
    const entries = cluster.members.map(({ name }) => ({ peer: name, key: 'meanwhile', value: `${name} ${i}` }))
    await cluster.all((child, at) => child.call('set', 0, 'meanwhile', entries[at]?.value ?? ''))
    await sleep(500)

    const up = new DetectionTracker()
    const resumedAt = now()
    victim.child.signal('SIGCONT')
    const kept = [{ peer: own, key: 'own', value: `before ${i}` }]
    await until(
      'it knows what was set meanwhile',
      async () => (await victim.child.call('knows', [...entries, ...kept])) === entries.length + 1,
      20_000,
      5,
    )
    result.converged.push(now() - resumedAt)
    await until('it is back', () => up.poll(cluster, own, 'starts'), 20_000, 50)
    result.back.push(up.last - resumedAt)
    cluster.members.push(victim)
    await cluster.waitForMembership()
    const knowing = await cluster.all((child) => child.call('knows', kept))
    if (!knowing.every((known) => known === 1)) throw new Error(`${own} lost its own key`)
    falsePositives += down.falsePositives + up.falsePositives
    log(`back after ${result.back.at(-1)?.toFixed(0)} ms, converged after ${result.converged.at(-1)?.toFixed(0)} ms`)
  }
  await cluster.end()
  return result
}

const results: MetricResult[] = []
for (const [part, count, signal, rounds] of [
  ['kill-8', 8, 'SIGKILL', 5],
  ['kill-32', 32, 'SIGKILL', 2],
  ['stop-8', 8, 'SIGSTOP', 3],
] as const) {
  if (!args.runsPart(part)) continue
  const starters = (['ours', 'original', 'moleculerTcp', 'serf'] as const).map(
    (side) => [side, withoutSetup(() => measureOneFailure(side, count, signal))] as const,
  )
  const columns = await runInterleaved<'ms'>(args, Object.fromEntries(starters), { rounds: args.repetitions ?? rounds })
  results.push({
    id: part,
    name: `${signal} until the last of ${count - 1} others knows`,
    unit: 'ms',
    ...columns('ms'),
  })
}
if (args.runsPart('return') && args.includesSystem('ours')) {
  const { back, converged } = await measureRecovery(8, args.repetitions ?? 5)
  results.push(
    { name: 'SIGCONT until the last of 7 has peer:start', unit: 'ms', ours: summarize(back) },
    { name: 'SIGCONT until it knows what was set meanwhile', unit: 'ms', ours: summarize(converged) },
    { name: 'peer:stop of peers that were alive', unit: 'count', ours: summarize([falsePositives]) },
  )
}
report('death', results, args)
process.exit()
