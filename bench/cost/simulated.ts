/**
 * Creates a cluster in the simulator of the version being measured, for network conditions that loopback can't
 * reproduce.
 */
import type { Simulation, SimulationOptions } from '../../simulation/index.js'
import type { WorkloadCluster } from './probe/workload-cluster.js'

export async function createSimulation(cluster: WorkloadCluster, options: SimulationOptions): Promise<Simulation> {
  const { Simulation } = await cluster.loadSimulation()
  // The simulation is reproducible, because `Math.random` is seeded by a V8 flag.
  return new Simulation({ ...options, seed: Math.floor(Math.random() * 2 ** 31) })
}

/** Throws if the peers disagree, or have violated an invariant. */
export function checkConsistent(sim: Simulation): void {
  const [problem] = [...sim.differences(), ...sim.violations.map(({ invariant, found }) => `${invariant}: ${found}`)]
  if (problem !== undefined) throw new Error(`the healed cluster must be consistent, got ${problem}`)
}

/**
 * Throws unless each peer's live peers are exactly those that it can reach. Otherwise, a broken cluster that does
 * nothing would look cheap.
 */
export function checkMembers({ peers }: Simulation, when: string, reaches: (i: number, j: number) => boolean): void {
  for (const [i, peer] of peers.entries()) {
    const live = new Set(peer.livePeers())
    const wrong = peers.find(({ name }, j) => j !== i && live.has(name) !== reaches(i, j))
    if (wrong === undefined) continue
    throw new Error(`${peer.name} must ${live.has(wrong.name) ? 'not list' : 'list'} ${wrong.name} as alive ${when}`)
  }
}
