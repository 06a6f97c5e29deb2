import type { PlainPeersCommands } from '../children/floor-peers.js'
import { endAll, spawnChildren } from './child.js'
import { freePorts } from './peers.js'

/** Processes with plain peers; see `plain-peer.ts`. */
export interface PlainCluster {
  readonly pids: readonly number[]
  /** CPU time of all processes for opening their ports and connecting. */
  readonly joinCpuMs: number
  end(): Promise<void>
}

/** `size` must be a multiple of `processes`. */
export async function plainCluster(size: number, processes: number): Promise<PlainCluster> {
  const each = size / processes
  const children = await spawnChildren<PlainPeersCommands>(processes, 'floor-peers')
  const ports = await freePorts(size)
  const cpuMs = async (): Promise<number> =>
    (await Promise.all(children.map((child) => child.call('cpuMs')))).reduce((sum, ms) => sum + ms)
  const before = await cpuMs()
  await Promise.all(children.map((child, i) => child.call('open', ports.slice(i * each, (i + 1) * each), ports)))
  await Promise.all(children.map((child) => child.call('join')))
  return { pids: children.map(({ pid }) => pid), joinCpuMs: (await cpuMs()) - before, end: () => endAll(children) }
}
