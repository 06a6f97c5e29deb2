import type { PeersCommands } from '../children/peers.js'
import { endAll, spawnChildren, type Child } from './child.js'
import { freePorts, type Kind } from './peers.js'
import { until } from './time.js'

/** A peer with its own process. */
export interface Member {
  name: string
  child: Child<PeersCommands>
}

/** A cluster of peers with one process each. Peers can be removed. */
export class Cluster {
  readonly members: Member[] = []
  readonly kind: Kind
  readonly #options: Record<string, unknown>

  constructor(kind: Kind, options: Record<string, unknown> = {}) {
    this.kind = kind
    this.#options = options
  }

  /** Starts `count` peers and waits until all know each other. */
  static async start(kind: Kind, count: number, options?: Record<string, unknown>): Promise<Cluster> {
    const cluster = new Cluster(kind, options)
    const children = await spawnChildren<PeersCommands>(count, 'peers')
    const ports = await freePorts(count)
    await Promise.all(children.map((child, i) => cluster.#add(child, ports[i] ?? 0, `127.0.0.1:${ports[0]}`)))
    await cluster.allKnow()
    return cluster
  }

  /** Removes a member from the list and returns it. The caller ends its process. */
  take(index: number): Member {
    const [member] = this.members.splice(index, 1)
    if (member === undefined) throw new Error(`no member ${index}`)
    return member
  }

  /** Waits until each member considers all others alive. */
  async allKnow(timeoutMs = 120_000): Promise<void> {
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

  /** Calls `ask` for all members at once. */
  all<T>(ask: (child: Child<PeersCommands>, index: number) => Promise<T>): Promise<T[]> {
    return Promise.all(this.members.map(({ child }, index) => ask(child, index)))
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
