/** Workloads for calls with large values, whose cost depends mostly on how much memory they allocate. */
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import type { Dispatcher } from '../../lib/work/index.js'
import type { WorkloadCluster } from './probe/workload-cluster.js'
import type { Counts, Round } from './workload.js'

/** V8 flags that keep a garbage collection from freeing memory while one call is being measured. */
export const largeHeapFlags = ['--min-semi-space-size=64', '--max-semi-space-size=64', '--initial-old-space-size=1024']

const text = (bytes: number): string => Buffer.alloc(bytes, 'v').toString()

/** Starts a worker with an echo service, and returns a caller. */
export async function startEcho(cluster: WorkloadCluster): Promise<Dispatcher> {
  const [first, second] = await cluster.startPair()
  const [caller, worker] = [new cluster.library.Dispatcher(first), new cluster.library.Dispatcher(second)]
  worker.serve('echo', (value) => value, { concurrency: 256 })
  await cluster.time.advance(1_000)
  // Advance virtual time in short steps, or heartbeats would make up more of the cost than they do with real calls.
  cluster.time.stepMs = 0.05
  return caller
}

export async function prepareLargeCalls(cluster: WorkloadCluster): Promise<Round> {
  const [caller, value, count] = [await startEcho(cluster), text(100_000), 100]
  return async () => {
    for (let i = 0; i < count; i++) await caller.request('echo', value)
    return count
  }
}

/** Measures the buffer memory that a call allocates on both peers, as the median of five calls. */
export async function measureAllocation(cluster: WorkloadCluster): Promise<Counts> {
  const caller = await startEcho(cluster)
  setFlagsFromString('--expose-gc')
  const collect = runInNewContext('gc') as () => void
  const values = { '100 kB text': text(100_000), '2 MB text': text(2e6), '100 kB bytes': Buffer.alloc(100_000) }
  const counts: Record<string, number> = {}
  for (const [name, value] of Object.entries(values)) {
    const samples: number[] = []
    for (let i = 0; i < 5; i++) {
      // The second collection waits until the buffers that the first one found have been freed.
      for (const _ of [1, 2]) collect()
      const before = process.memoryUsage().arrayBuffers
      await caller.request('echo', value)
      samples.push(process.memoryUsage().arrayBuffers - before)
    }
    counts[name] = samples.sort((a, b) => a - b)[2] ?? NaN
  }
  return counts
}
