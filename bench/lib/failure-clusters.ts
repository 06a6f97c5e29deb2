/** Clusters with one process per member, for measuring how long the other members take to detect a failure. */
import type { MoleculerCommands } from '../children/moleculer.js'
import { endAll, spawnChildren, type Child } from './child.js'
import { ProcessCluster } from './cluster.js'
import { blockInbound } from './firewall.js'
import { payload } from './payload.js'
import { freePorts } from './peers.js'
import { joinAll, startSerfAgents } from './serf.js'
import { startNats, type Server } from './servers.js'
import { now, sleep, until } from './time.js'

/** How a member fails: its process is killed, is frozen, or stops receiving packets (`deaf`). */
export type Failure = 'SIGKILL' | 'SIGSTOP' | 'deaf'

/** How long to wait before each failure, so that the failure detectors can learn the normal heartbeat intervals. */
export const preFailureDelayMs = 4_000

/** A running cluster whose members all know each other. */
export interface FailureCluster {
  readonly pids: readonly number[]
  /**
   * Makes each member send a message to all the others, which opens any connections that a system only makes on demand.
   */
  warmUpConnections(): Promise<unknown>
  /** Makes a member fail. Resolves with the time in milliseconds until all the others have detected it. */
  injectFailure(index: number, failure: Failure): Promise<number>
  end(): Promise<void>
}

/** Returns when each surviving member detected the failure, or undefined for those that haven't yet. */
type GetDetectionTimes = () => Promise<(number | undefined)[]>

/** The member that is made to fail. To block its inbound packets (the `deaf` failure), `name` must be its address. */
type Victim = Pick<Server, 'pid' | 'signal'> & { readonly name?: string }

const detectionTimeoutMs = 30_000

/**
 * Injects the failure, and returns the time until all other members have detected it. The victim is killed afterward.
 */
async function measureDetectionMs(victim: Victim, failure: Failure, getTimes: GetDetectionTimes): Promise<number> {
  const startedAt = now()
  if (failure !== 'deaf') victim.signal(failure)
  else if (victim.name === undefined) throw new Error('this side cannot be made deaf')
  else blockInbound(victim.pid, victim.name)
  try {
    // Delay the first poll, because the survivors need the CPU to detect a crash.
    for (await sleep(250); now() < startedAt + detectionTimeoutMs; await sleep(50)) {
      const times = await getTimes()
      if (times.every((time) => time !== undefined)) return Math.max(...times) - startedAt
    }
    throw new Error(`not within ${detectionTimeoutMs / 1_000} s`)
  } finally {
    victim.signal('SIGKILL')
  }
}

/**
 * Adapts a cluster of peers to the `FailureCluster` interface. They can run this library or the original telepathine
 * 0.3.3.
 */
export function toFailureCluster(cluster: ProcessCluster): FailureCluster {
  return {
    pids: cluster.members.map(({ child }) => child.pid),
    warmUpConnections: () => cluster.all((child, i) => child.call('set', 0, 'greeting', payload(i))),
    async injectFailure(index, failure) {
      await cluster.all((child) => child.call('changes'))
      const victim = cluster.remove(index)
      const times = new Map<number, number>()
      return measureDetectionMs({ ...victim.child, name: victim.name }, failure, () =>
        cluster.all(async (child, i) => {
          const stop = (await child.call('changes')).stops.find(({ peer }) => peer === victim.name)
          if (stop !== undefined && !times.has(i)) times.set(i, stop.time)
          return times.get(i)
        }),
      )
    },
    end: () => cluster.end(),
  }
}

/** Starts Moleculer nodes that are connected over TCP or through a NATS server. */
async function moleculer(count: number, isOverNats: boolean): Promise<FailureCluster> {
  const server = isOverNats ? await startNats() : undefined
  const children: Child<MoleculerCommands>[] = await spawnChildren(count, 'moleculer')
  await Promise.all(children.map((child) => child.call('load')))
  const transport = server === undefined ? { tcp: await freePorts(count) } : { nats: server.port }
  await Promise.all(children.map((child, i) => child.call('start', [i], transport)))
  await until(
    `${count} nodes know each other`,
    async () =>
      (await Promise.all(children.map((child) => child.call('known')))).every(({ fewest }) => fewest === count - 1),
    120_000,
    250,
  )
  return {
    pids: [...children.map(({ pid }) => pid), ...(server === undefined ? [] : [server.pid])],
    // A Moleculer node only sends to the subscribers that it knows of, so keep broadcasting until every node has heard
    // from every other.
    warmUpConnections: () =>
      until(
        'each node has heard all',
        async () => (await Promise.all(children.map((child) => child.call('greet')))).every((heard) => heard === count),
        60_000,
        250,
      ),
    async injectFailure(index, failure) {
      const others = children.filter((_, i) => i !== index)
      await Promise.all(others.map((child) => child.call('stops')))
      const times = new Map<number, number>()
      return measureDetectionMs(children[index]!, failure, () =>
        Promise.all(
          others.map(async (child, i) => {
            const stop = (await child.call('stops')).find(({ peer }) => peer === `node-${index}`)
            if (stop !== undefined && !times.has(i)) times.set(i, stop.time)
            return times.get(i)
          }),
        ),
      )
    },
    end: () => endAll(server === undefined ? children : [...children, server]),
  }
}

async function serf(count: number): Promise<FailureCluster> {
  const agents = await startSerfAgents(count)
  await joinAll(agents)
  await until(
    `${count} agents know each other`,
    async () => (await Promise.all(agents.map((agent) => agent.countAlive()))).every((alive) => alive === count),
    120_000,
    250,
  )
  return {
    pids: agents.map(({ pid }) => pid),
    warmUpConnections: () => Promise.all(agents.map((agent, i) => agent.say('greeting', payload(i)))),
    async injectFailure(index, failure) {
      const victim = agents[index]?.name ?? ''
      const others = agents.filter((_, i) => i !== index)
      const times = new Map<number, number>()
      return measureDetectionMs(agents[index]!, failure, () =>
        Promise.all(
          others.map(async (agent, i) => {
            if (!times.has(i) && (await agent.isFailed(victim))) times.set(i, now())
            return times.get(i)
          }),
        ),
      )
    },
    end: () => endAll(agents),
  }
}

/** For each system, a function that starts a cluster with `count` members. */
export const failureClusters = {
  ours: (count: number): Promise<FailureCluster> => ProcessCluster.start('ours', count).then(toFailureCluster),
  original: (count: number): Promise<FailureCluster> => ProcessCluster.start('original', count).then(toFailureCluster),
  serf,
  moleculerTcp: (count: number): Promise<FailureCluster> => moleculer(count, false),
  moleculerNats: (count: number): Promise<FailureCluster> => moleculer(count, true),
}

/** Measures one failure in a new cluster. The first member never fails, because the others joined through it. */
export async function measureOneFailure(
  system: keyof typeof failureClusters,
  count: number,
  failure: Failure,
): Promise<{ ms: number }> {
  const cluster = await failureClusters[system](count)
  await cluster.warmUpConnections()
  // Wait less before a kill, because detecting a closed connection doesn't depend on learned intervals.
  await sleep(failure === 'SIGKILL' ? preFailureDelayMs / 2 : preFailureDelayMs)
  const victim = 1 + Math.floor(Math.random() * (count - 1))
  return { ms: await cluster.injectFailure(victim, failure).finally(() => cluster.end()) }
}
