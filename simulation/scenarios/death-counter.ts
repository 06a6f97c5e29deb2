import type { Telepathine } from '../../lib/telepathine.js'
import type { FaultResults } from '../report/fault-table.js'
import type { Simulation } from '../simulation.js'
import { rounded } from './statistics.js'

/** Counts how often peers declare each other dead in a cluster that has one degraded ("sick") peer. */
export class DeathCounter {
  /**
   * Maps each healthy peer that has declared the degraded peer dead to the number of times that it saw that peer come
   * back.
   */
  readonly #flapCounts = new Map<Telepathine, number>()
  #firstDeclaredDeadMs: number | null = null
  #falseDeaths = 0
  #falseDeathsBySickPeer = 0

  constructor(sim: Simulation, sick: Telepathine) {
    const startMs = sim.now()
    for (const peer of sim.peers) {
      peer.on('peer:stop', (name) => {
        if (peer === sick) this.#falseDeathsBySickPeer++
        else if (name !== sick.name) this.#falseDeaths++
        else {
          this.#firstDeclaredDeadMs ??= rounded(sim.now() - startMs)
          this.#flapCounts.set(peer, this.#flapCounts.get(peer) ?? 0)
        }
      })
      peer.on('peer:start', (name) => {
        const returns = this.#flapCounts.get(peer)
        if (name === sick.name && returns !== undefined) this.#flapCounts.set(peer, returns + 1)
      })
    }
  }

  sickPeerStats(): Pick<FaultResults, 'droppedMs' | 'droppedBy' | 'flaps'> {
    return {
      droppedMs: this.#firstDeclaredDeadMs,
      droppedBy: this.#flapCounts.size,
      flaps: Math.max(0, ...this.#flapCounts.values()),
    }
  }

  healthyPeerStats(): Pick<FaultResults, 'falseDeaths' | 'falseDeathsAtSick'> {
    return { falseDeaths: this.#falseDeaths, falseDeathsAtSick: this.#falseDeathsBySickPeer }
  }
}
