import type { PeersCommands } from '../children/peers.js'
import { endAll, spawnChildren, type Child } from './child.js'
import { freePorts, type PeerKind } from './peers.js'
import { until } from './time.js'

/** A peer that runs in its own process. */
export interface Member {
  name: string
  child: Child<PeersCommands>
}

/** A cluster with one process per peer, from which peers can be removed. */
export class ProcessCluster {
  readonly members: Member[] = []
  readonly kind: PeerKind
  readonly #options: Record<string, unknown>

  constructor(kind: PeerKind, options: Record<string, unknown> = {}) {
    this.kind = kind
    this.#options = options
  }

  /** Starts `count` peers and waits until all know each other. */
  static async start(kind: PeerKind, count: number, options?: Record<string, unknown>): Promise<ProcessCluster> {
    const cluster = new ProcessCluster(kind, options)
    const children = await spawnChildren<PeersCommands>(count, 'peers')
    const ports = await freePorts(count)
    await Promise.all(children.map((child, i) => cluster.#add(child, ports[i] ?? 0, `127.0.0.1:${ports[0]}`)))
    await cluster.waitForMembership()
    return cluster
  }

  /** Removes a member from the list and returns it. The caller is responsible for terminating its process. */
  remove(index: number): Member {
    const [member] = this.members.splice(index, 1)
    if (member === undefined) throw new Error(`no member ${index}`)
    return member
  }

  /** Waits until each member considers all others alive. */
  async waitForMembership(timeoutMs = 120_000): Promise<void> {
    await until(
      `${this.members.length} peers (${this.kind}) know each other`,
      async () => {
        const known = await this.all((child) => child.call('known'))
        return known.every(({ fewest }) => fewest === this.members.length - 1)
      },
      timeoutMs,
      100,
    )
  }

  /** Calls `fn` for all members concurrently. */
  all<T>(fn: (child: Child<PeersCommands>, index: number) => Promise<T>): Promise<T[]> {
    return Promise.all(this.members.map(({ child }, index) => fn(child, index)))
  }

  async end(): Promise<void> {
    await endAll(this.members.map(({ child }) => child))
  }

  async #add(child: Child<PeersCommands>, port: number, seed: string): Promise<void> {
    this.members.push({ name: `127.0.0.1:${port}`, child })
    await child.call('load', this.kind)
    await child.call('start', [port], [seed], this.#options)
  }
}
