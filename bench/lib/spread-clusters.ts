/**
 * A common interface to clusters of this library and its alternatives, for measuring how long all members take to
 * discover each other and to receive a message.
 */
import type { MoleculerCommands } from '../children/moleculer.js'
import type { PeersCommands } from '../children/peers.js'
import { endAll, spawnChildren, type Child } from './child.js'
import { freePorts, type PeerKind } from './peers.js'
import { joinAll, startSerfAgents } from './serf.js'
import { now, sleep } from './time.js'
import { readProcessUsage } from './usage.js'

/** A cluster whose members are running and ready to join each other. */
export interface PropagationCluster {
  readonly size: number
  /** Makes all members join. Returns the start time. */
  join(): Promise<number>
  /** Returns the time at which all members knew each other, or undefined if they don't yet. */
  joinedAt(): Promise<number | undefined>
  /** Prepares the members to receive this round's message. */
  prepare(round: number): Promise<unknown>
  /**
   * Makes the first member publish 100 bytes as a key or an event, and returns the time just before it did. The promise
   * only resolves after `quietMs`, so that the benchmark doesn't disturb the delivery.
   */
  publish(round: number, quietMs: number): Promise<number>
  /** Returns when the last member received the message, or undefined if some haven't yet. */
  receivedAt(round: number): Promise<number | undefined>
  /** Returns the total CPU time that the cluster's processes have used so far. */
  cpuMs(): Promise<number>
  end(): Promise<void>
}

/** Default number of processes that a cluster's members are spread over. Serf has one process per member instead. */
const processCount = 4

/**
 * Creates a cluster of this library or the original telepathine 0.3.3, with `each` peers per process. It publishes a
 * message by setting a key.
 */
export async function createPeerCluster(
  kind: PeerKind,
  size: number,
  each = size / processCount,
): Promise<PropagationCluster> {
  const children: Child<PeersCommands>[] = await spawnChildren(size / each, 'peers')
  await Promise.all(children.map((child) => child.call('load', kind)))
  const ports = await freePorts(size)
  const value = (round: number): string => `value ${round} `.padEnd(100, '.')
  return {
    size,
    join: async () =>
      Math.min(
        ...(await Promise.all(
          children.map((child, i) =>
            child.call('start', ports.slice(i * each, (i + 1) * each), [`127.0.0.1:${ports[0]}`]),
          ),
        )),
      ),
    joinedAt: async () => convergedAt(await Promise.all(children.map((child) => child.call('known'))), size),
    prepare: (round) => Promise.all(children.map((child) => child.call('listenFor', value(round)))),
    publish: (round, quietMs) =>
      (children[0] as Child<PeersCommands>).call('set', 0, `key${round}`, value(round), quietMs),
    receivedAt: async () => lastReceivedAt(await Promise.all(children.map((child) => child.call('received'))), size),
    cpuMs: () => totalCpuMs(children),
    end: () => endAll(children),
  }
}

/** Creates a cluster of Moleculer nodes with the TCP transporter. It publishes a message as a broadcast event. */
export async function createMoleculerCluster(size: number): Promise<PropagationCluster> {
  const each = size / processCount
  const children: Child<MoleculerCommands>[] = await spawnChildren(processCount, 'moleculer')
  await Promise.all(children.map((child) => child.call('load')))
  const tcp = await freePorts(size)
  return {
    size,
    join: async () =>
      Math.min(
        ...(await Promise.all(
          children.map((child, i) =>
            child.call(
              'start',
              Array.from({ length: each }, (_, n) => i * each + n),
              { tcp },
            ),
          ),
        )),
      ),
    joinedAt: async () => convergedAt(await Promise.all(children.map((child) => child.call('known'))), size),
    prepare: () => Promise.all(children.map((child) => child.call('clear'))),
    publish: (round, quietMs) => (children[0] as Child<MoleculerCommands>).call('sayOnce', 0, round, quietMs),
    receivedAt: async () => lastReceivedAt(await Promise.all(children.map((child) => child.call('received'))), size),
    cpuMs: () => totalCpuMs(children),
    end: () => endAll(children),
  }
}

/** Creates a cluster of Serf agents, with one process each. It publishes a message as a Serf user event. */
export async function createSerfCluster(size: number, seeds: 'first' | 'all'): Promise<PropagationCluster> {
  const agents = await startSerfAgents(size)
  const seed = agents[0]?.name ?? ''
  const text = 'x'.repeat(100)
  return {
    size,
    async join() {
      const startedAt = now()
      await (seeds === 'all' ? joinAll(agents) : Promise.all(agents.slice(1).map((agent) => agent.join([seed]))))
      return startedAt
    },
    // Agents don't report when a change happened, so use the time of their response.
    joinedAt: async () =>
      (await Promise.all(agents.map((agent) => agent.countAlive()))).every((alive) => alive === size)
        ? now()
        : undefined,
    prepare: async () => {},
    publish: (round, quietMs) => agents[0]!.say(`e${round}`, text).finally(() => sleep(quietMs)),
    async receivedAt(round) {
      const times = agents.map((agent) => agent.received(`e${round}`))
      return times.every((time) => time > 0) ? Math.max(...times) : undefined
    },
    cpuMs: async () => agents.reduce((sum, { pid }) => sum + readProcessUsage(pid).cpuMs, 0),
    end: () => endAll(agents),
  }
}

/** Returns when the last member received the message, or undefined if some haven't yet. */
function lastReceivedAt(received: readonly { count: number; last: number }[], size: number): number | undefined {
  const total = received.reduce((sum, { count }) => sum + count, 0)
  return total >= size - 1 ? Math.max(...received.map(({ last }) => last)) : undefined
}

function convergedAt(known: readonly { fewest: number; lastChange: number }[], size: number): number | undefined {
  if (known.some(({ fewest }) => fewest !== size - 1)) return undefined
  return Math.max(...known.map(({ lastChange }) => lastChange))
}

const totalCpuMs = async (children: readonly Child<PeersCommands | MoleculerCommands>[]): Promise<number> =>
  (await Promise.all(children.map((child) => child.call('usage')))).reduce((sum, { cpuMs }) => sum + cpuMs, 0)
