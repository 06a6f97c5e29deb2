import type * as Root from '../../../lib/index.js'
import type * as Stores from '../../../lib/store-adapters/index.js'
import type * as Work from '../../../lib/work/index.js'
import type * as Simulator from '../../../simulation/index.js'
import { resolveEntryPoint } from '../../lib/release.js'
import type { ActivityCounter } from './activity.js'
import type { LoopClock } from './loop-clock.js'

export type Library = typeof Root & typeof Work

/**
 * The peers of a workload. They all run in this process and communicate over loopback, so each count is the total for
 * all peers.
 */
export class WorkloadCluster {
  readonly library: Library
  readonly time: LoopClock
  readonly activity: ActivityCounter
  readonly #dir: string
  readonly #firstPort: number
  readonly #peers: Root.Telepathine[] = []

  constructor(dir: string, library: Library, time: LoopClock, activity: ActivityCounter, firstPort: number) {
    this.#dir = dir
    this.library = library
    this.time = time
    this.activity = activity
    this.#firstPort = firstPort
  }

  loadStores(): Promise<typeof Stores> {
    return import(resolveEntryPoint(this.#dir, './stores')) as Promise<typeof Stores>
  }

  loadSimulation(): Promise<typeof Simulator> {
    return import(resolveEntryPoint(this.#dir, './simulation')) as Promise<typeof Simulator>
  }

  /** Starts a peer on the next port. All peers use the first one as their seed peer. */
  start(): Root.Telepathine {
    const seeds = this.#peers.length === 0 ? [] : [`127.0.0.1:${this.#firstPort}`]
    const peer = new this.library.Telepathine(this.#firstPort + this.#peers.length, seeds).start()
    this.#peers.push(peer)
    return peer
  }

  /** Starts `count` peers concurrently, waits until all peers know each other, and then advances time by `settleMs`. */
  async addPeers(count: number, settleMs: number): Promise<Root.Telepathine[]> {
    const added = await Promise.all(Array.from({ length: count }, () => this.start().joined()))
    await this.time.until(() => this.#peers.every((peer) => peer.livePeers().length === this.#peers.length - 1))
    await this.time.advance(settleMs)
    return added
  }

  async startPair(): Promise<[Root.Telepathine, Root.Telepathine]> {
    return (await this.addPeers(2, 3_000)) as [Root.Telepathine, Root.Telepathine]
  }
}
