/** The workloads only use the public API, so that they can run against the baseline release too. */
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import type { Telepathine } from '../../lib/index.js'
import { measureCatchUp } from './catch-up.js'
import type * as DatabaseWorkloads from './database-workloads.js'
import { largeHeapFlags, measureAllocation, prepareLargeCalls, startEcho } from './large-calls.js'
import { measurePartition } from './partition.js'
import type { WorkloadCluster } from './probe/workload-cluster.js'
import type { Counts, Round, Workload } from './workload.js'

const burstSize = 500
const ownedKeyCount = 20_000
/** Connections opened within this time after `joined()` are included in the cost of joining. */
const postJoinWindowMs = 5_000
/** How long it takes for the connections opened during a join to close. */
const connectionCloseDelayMs = 90_000

/**
 * Precomputed 100-byte values. They are decoded from bytes, so that V8 doesn't have to flatten concatenated strings
 * during a measurement.
 */
const payloads = Array.from({ length: 1_000 }, (_, i) => Buffer.from(String(i).padEnd(100, 'v')).toString())
const text = (i: number): string => payloads[i % payloads.length] as string

/**
 * Add new workloads at the end, because a workload's position determines its ports, and the ports affect the counts.
 */
export const workloads: Readonly<Record<string, Workload>> = {
  events: {
    kind: 'instructions',
    description: 'say to hear, 100 bytes',
    prepare: (cluster) => prepareEvents(cluster, 10_000, text),
  },
  objects: {
    kind: 'instructions',
    description: 'say to hear, a small object',
    prepare: (cluster) =>
      prepareEvents(cluster, 6_000, (i) => ({ i, user: 'ada', room: 'lobby', text: 'how are you today?' })),
  },
  sets: { kind: 'instructions', description: 'set to know, over 2,000 keys', prepare: prepareSets },
  map: { kind: 'instructions', description: 'a map write reaches the other peer', prepare: prepareMapWrites },
  newcomer: { kind: 'instructions', description: 'one of 20,000 keys reaches a newcomer', prepare: prepareInitialSync },
  listing: { kind: 'instructions', description: 'one of 20,000 keys in getRemoteKeys', prepare: prepareKeyListing },
  calls: {
    kind: 'instructions',
    description: 'a call, 64 at a time',
    prepare: (cluster) => prepareEchoCalls(cluster, 64, 64),
  },
  call: {
    kind: 'instructions',
    description: 'a call, one at a time',
    prepare: (cluster) => prepareEchoCalls(cluster, 1, 1_200),
  },
  // Disable the optimizing compiler, whose work would outweigh that of idle peers.
  idle: {
    kind: 'instructions',
    description: 'a second of one of 8 idle peers',
    v8Flags: ['--no-opt'],
    prepare: prepareIdle,
  },
  // Average over many random seeds. In about a third of the runs, a peer that starts monitoring heartbeats opens one
  // extra connection. With only four seeds, each such run would shift the mean by 5%.
  joining: { kind: 'traffic', description: 'a newcomer joins 24 settled peers', seeds: 20, count: measureJoinTraffic },
  forming: { kind: 'traffic', description: '32 peers start together', count: measureFormationTraffic },
  resting: { kind: 'traffic', description: 'a second of one of 8 idle peers', count: measureIdleTraffic },
  job: databaseWorkload('job', 'a peer enqueues a job on PostgreSQL, runs it and reads its outcome'),
  delivery: databaseWorkload('delivery', 'a job on PostgreSQL for an idle worker on another peer'),
  backlog: databaseWorkload('backlog', 'one of 30 waiting jobs on PostgreSQL, at concurrency 1'),
  polling: databaseWorkload('polling', 'one enqueue() and 50 calls of progress() on PostgreSQL'),
  session: databaseWorkload('session', 'round trips to PostgreSQL of a request with a session'),
  set: { kind: 'instructions', description: 'a set reaches all of 8 peers, one at a time', prepare: prepareSingleSets },
  spreading: { kind: 'traffic', description: 'a set reaches all of 8 peers, one at a time', count: measureSetTraffic },
  counter: { kind: 'traffic', description: 'memory of one of 10,000 counters on a peer', count: measureCounterMemory },
  split40: partitionWorkload(40),
  split80: partitionWorkload(80),
  narrow: { kind: 'traffic', description: 'a returning peer gets 3 MB of keys at 2 Mbit/s', count: measureCatchUp },
  large: { kind: 'instructions', description: 'a call with 100 kB of text', prepare: prepareLargeCalls },
  buffers: {
    kind: 'traffic',
    description: 'bytes that a large call allocates',
    seeds: 1,
    v8Flags: largeHeapFlags,
    count: measureAllocation,
  },
}

async function prepareEvents(cluster: WorkloadCluster, count: number, valueOf: (i: number) => unknown): Promise<Round> {
  const [sender, receiver] = await cluster.startPair()
  let heard = 0
  receiver.hear('n', () => void heard++)
  return createBurstRound(cluster, count, { write: (i) => sender.say('n', valueOf(i)), arrived: () => heard })
}

async function prepareSets(cluster: WorkloadCluster): Promise<Round> {
  const [sender, receiver] = await cluster.startPair()
  let known = 0
  receiver.know('*', () => void known++)
  return createBurstRound(cluster, 6_000, {
    write: (i) => sender.set(`key${i % 2_000}`, text(i)),
    arrived: () => known,
  })
}

async function prepareSingleSets(cluster: WorkloadCluster): Promise<Round> {
  const [count, delayMs] = [200, 20]
  const [sender, ...receivers] = await cluster.addPeers(8, 10_000)
  let [written, known] = [0, 0]
  for (const receiver of receivers) receiver.know('key', () => void known++)
  return async () => {
    for (let i = 0; i < count; i++) {
      sender?.set('key', text(written++))
      await cluster.time.until(() => known === written * receivers.length)
      await cluster.time.advance(delayMs)
    }
    return count
  }
}

async function measureSetTraffic(cluster: WorkloadCluster): Promise<Counts> {
  const round = await prepareSingleSets(cluster)
  let count = 0
  const { datagrams, bytes } = await cluster.activity.measure(async () => (count = await round()))
  return { datagrams: datagrams / count, bytes: bytes / count }
}

async function prepareMapWrites(cluster: WorkloadCluster): Promise<Round> {
  const [sender, receiver] = await cluster.startPair()
  const [original, copy] = [sender.map('m'), receiver.map('m')]
  let written = 0
  const write = (i: number): void => {
    original.set(`key${i % 2_000}`, text(i))
    if (++written % burstSize === 0) original.set('written', written)
  }
  return createBurstRound(cluster, 4_000, { write, arrived: () => Number(copy.get('written') ?? 0) })
}

/**
 * Returns a round that writes in bursts. Each burst is written in one event loop iteration, and must arrive before the
 * next.
 */
function createBurstRound(
  cluster: WorkloadCluster,
  count: number,
  flow: { write(i: number): unknown; arrived(): number },
): Round {
  return async () => {
    for (let first = 0; first < count; first += burstSize) {
      const expected = flow.arrived() + burstSize
      for (let i = first; i < first + burstSize; i++) flow.write(i)
      await cluster.time.until(() => flow.arrived() === expected)
    }
    return count
  }
}

async function startKeyOwner(cluster: WorkloadCluster): Promise<Telepathine> {
  const owner = await cluster.start().joined()
  for (let i = 0; i < ownedKeyCount; i++) owner.set(`key${i}`, text(i))
  return owner
}

async function prepareInitialSync(cluster: WorkloadCluster): Promise<Round> {
  const { name } = await startKeyOwner(cluster)
  return async () => {
    const peer = await cluster.start().ready()
    await cluster.time.until(() => peer.getRemote(name, `key${ownedKeyCount - 1}`) !== undefined)
    await peer.stop()
    return ownedKeyCount
  }
}

async function prepareKeyListing(cluster: WorkloadCluster): Promise<Round> {
  const owner = await startKeyOwner(cluster)
  const list = (): number => owner.getRemoteKeys(owner.name).length
  return () => Promise.resolve(list() + list())
}

async function prepareEchoCalls(cluster: WorkloadCluster, concurrency: number, callsPerCaller: number): Promise<Round> {
  const caller = await startEcho(cluster)
  const runCalls = async (): Promise<void> => {
    for (let i = 0; i < callsPerCaller; i++) {
      if ((await caller.request('echo', text(0))) !== text(0)) throw new Error('echo must return its input')
    }
  }
  return () => Promise.all(Array.from({ length: concurrency }, runCalls)).then(() => concurrency * callsPerCaller)
}

async function prepareIdle(cluster: WorkloadCluster): Promise<Round> {
  const [size, seconds] = [8, 15]
  await cluster.addPeers(size, connectionCloseDelayMs)
  return () => cluster.time.advance(seconds * 1_000).then(() => size * seconds)
}

async function measureJoinTraffic(cluster: WorkloadCluster): Promise<Counts> {
  await cluster.addPeers(24, connectionCloseDelayMs)
  const { connections, bytes } = await cluster.activity.measure(() => cluster.addPeers(1, postJoinWindowMs))
  return { connections, bytes }
}

async function measureFormationTraffic(cluster: WorkloadCluster): Promise<Counts> {
  const { connections, bytes } = await cluster.activity.measure(() => cluster.addPeers(32, postJoinWindowMs))
  return { connections, bytes }
}

async function measureIdleTraffic(cluster: WorkloadCluster): Promise<Counts> {
  const [size, seconds] = [8, 60]
  await cluster.addPeers(size, connectionCloseDelayMs)
  const count = async (): Promise<{ wakes: number; bytes: number }> => {
    const { timers, cancellations, reads, bytes } = await cluster.activity.measure(() =>
      cluster.time.advance(seconds * 1_000),
    )
    // Node.js also wakes up for a timer that has been cancelled.
    return { wakes: (timers + cancellations + reads) / size / seconds, bytes: bytes / size / seconds }
  }
  const { wakes, bytes } = await count()
  const [temporaryPeer] = await cluster.addPeers(1, postJoinWindowMs)
  await temporaryPeer?.stop()
  await cluster.time.advance(connectionCloseDelayMs)
  return { wakes, bytes, 'wakes, 1 left': (await count()).wakes }
}

/** Measures the memory per counter, with one peer adding to each counter and the other reading it. */
async function measureCounterMemory(cluster: WorkloadCluster): Promise<Counts> {
  const [writer, reader] = await cluster.startPair()
  let written = 0
  const write = (): boolean => writer.counter(`user:${written++}`).add()
  const arrived = (): number => (written > 0 && reader.counter(`user:${written - 1}`).value === 1 ? written : 0)
  const bytesAfter = async (count: number): Promise<number> => {
    await createBurstRound(cluster, count, { write, arrived })()
    // Give the peers' logs time to drop their copies of the writes, so that only the counters' own memory is measured.
    await cluster.time.advance(postJoinWindowMs)
    return usedBytes(cluster)
  }
  // Exclude the first counters, whose cost includes compiled code and buffers.
  const before = await bytesAfter(2_000)
  return { bytes: ((await bytesAfter(10_000)) - before) / 10_000 / 2 }
}

/**
 * Returns the heap and array buffer usage, in bytes. It collects garbage repeatedly, because the first collection frees
 * a `Counter` object, and its cache entry can only be collected after its finalizer has run.
 */
async function usedBytes(cluster: WorkloadCluster): Promise<number> {
  setFlagsFromString('--expose-gc')
  for (let i = 0; i < 3; i++) {
    ;(runInNewContext('gc') as () => void)()
    await cluster.time.advance(100)
  }
  const { heapUsed, arrayBuffers } = process.memoryUsage()
  return heapUsed + arrayBuffers
}

/**
 * Defines a PostgreSQL workload. It is imported lazily, because loading the driver would add seconds to every run under
 * Valgrind.
 */
function databaseWorkload(name: keyof typeof DatabaseWorkloads, description: string): Workload {
  return {
    kind: 'database',
    description,
    count: async (...args) => (await import('./database-workloads.js'))[name](...args),
  }
}

/** Defines a network partition workload. It only uses two random seeds, because four would take minutes of CPU time. */
function partitionWorkload(size: number): Workload {
  const description = `one of ${size} peers that split in halves and heal`
  return { kind: 'traffic', description, seeds: 2, count: (cluster) => measurePartition(cluster, size) }
}
