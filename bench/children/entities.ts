/** A peer that either hosts counter entities or calls them. */
import { defineEntity, Entities } from '../../lib/entities/index.js'
import { getGroupNames } from '../../lib/entities/store/formats.js'
import { getServiceNames } from '../../lib/entities/wire.js'
import { Telepathine } from '../../lib/index.js'
import { getPeerPort } from '../../lib/peer/port.js'
import type { EngineValues } from '../../lib/queue/engine.js'
import { getDispatcherInternals } from '../../lib/work/dispatcher.js'
import { type CallError, Dispatcher, openQueue } from '../../lib/work/index.js'
import { callAtMaxRate } from '../lib/load-generator.js'
import { payload } from '../lib/payload.js'
import { serve } from '../lib/serve.js'
import { cpuMs, now } from '../lib/time.js'
import { usedBytes } from '../lib/usage.js'

const CounterEntity = defineEntity('counter', {
  state: () => ({ n: 0 }),
  idleMS: 600_000,
  methods: {
    add: (counter) => ++counter.state.n,
    /**
     * Reads the state without changing it. It echoes `text`, so that an entity read and a plain call have the same
     * payload size.
     */
    read: (counter, text: string) => (counter.state.n > 0 ? text : undefined),
    where: (): string => peer.name,
  },
})
const createEntities = (isHost: boolean) => new Entities(work, CounterEntity, { host: isHost })

let peer: Telepathine
let work: Dispatcher
let counters: ReturnType<typeof createEntities>
let engineRequests = 0

const counterKey = (n: number): string => `counter ${n}`
const callers = {
  request: (n: number) => work.request('echo', payload(n)),
  read: (n: number, keys: number) => counters.get(counterKey(n % keys)).read(payload(n)),
  change: (n: number, keys: number) => counters.get(counterKey(n % keys)).add(),
}

/** The kind of call to benchmark: a plain request, an entity read, or an entity state change. */
export type CallKind = keyof typeof callers

/** Counts requests to the queue engine, except for those that a host makes periodically. */
function countRequests(values: EngineValues): void {
  const { leases, keptShards } = getGroupNames('counter')
  for (const name of ['get', 'replace', 'all'] as const) {
    const request = values[name].bind(values) as (group: string, ...rest: unknown[]) => unknown
    const counted: typeof request = (group, ...rest) => {
      if (group !== leases && group !== keptShards) engineRequests++
      return request(group, ...rest)
    }
    Object.assign(values, { [name]: counted })
  }
}

/** Calls `fn` for each number below `count`, with a concurrency of 512. */
async function mapConcurrently<T>(count: number, fn: (n: number) => Promise<T>): Promise<T[]> {
  const results: T[] = []
  let next = 0
  const one = async (): Promise<void> => {
    for (let n; (n = next++) < count;) results[n] = await fn(n)
  }
  await Promise.all(Array.from({ length: 512 }, one))
  return results
}

const commands = {
  /** Starts the peer. Without a queue URL, it only makes calls and hosts no entities. */
  async start(port: number, seeds: string[], url: string | null): Promise<string> {
    const queue = url === null ? undefined : await openQueue(url)
    if (queue?.engine.values !== undefined) countRequests(queue.engine.values)
    peer = await new Telepathine(port, seeds).start().ready()
    work = new Dispatcher(peer, { queue })
    counters = createEntities(queue !== undefined)
    if (queue !== undefined) work.serve('echo', (input: unknown) => input)
    return peer.name
  },

  hosts: (): number => getDispatcherInternals(work).router.registry.endpoints(getServiceNames('counter').hosts).length,

  /** Activates the given number of entities by making an initial change to each. */
  create: async (keys: number): Promise<void> => void (await mapConcurrently(keys, (n) => callers.change(n, keys))),

  owners: (keys: number): Promise<string[]> => mapConcurrently(keys, (n) => counters.get(counterKey(n)).where()),

  async flood(
    kind: CallKind,
    keys: number,
    inflight: number,
    ms: number,
  ): Promise<{ perSecond: number; count: number }> {
    let count = 0
    const { perSecond, failures } = await callAtMaxRate((n) => (count++, callers[kind](n, keys)), inflight, ms)
    if (Object.keys(failures).length > 0) throw new Error(`calls have failed: ${JSON.stringify(failures)}`)
    return { perSecond, count }
  },

  /** Kills a host. Resolves with the time until all the given entities have responded with their stored state. */
  async kill(pid: number, keys: number[]): Promise<number> {
    const read = async (n: number): Promise<void> => {
      const counter = counters.get(counterKey(n))
      const text = await counter.read('stored').catch((error: CallError) => {
        if (error.code !== 'ERR_PEER_LOST') throw error
        return counter.read('stored')
      })
      if (text !== 'stored') throw new Error(`${counterKey(n)} has lost its state`)
    }
    const killedAt = now()
    process.kill(pid, 'SIGKILL')
    await Promise.all(keys.map(read))
    return now() - killedAt
  },

  counts: () => ({ cpuMs: cpuMs(), engineRequests, open: counters.stats.open }),

  /** Returns the number of entries that this peer has written to its log, and the gossip bytes that it has sent. */
  gossip(): { entries: number; bytes: number } {
    const { state } = getPeerPort(peer)
    const { news, repair, liveness } = state.view.stats.sent
    return {
      entries: state.getPeerDetails(peer.name)?.maxVersion ?? NaN,
      bytes: news.bytes + repair.bytes + liveness.bytes,
    }
  },

  usedBytes,
}

/** Commands for the parent process. */
export type EntitiesCommands = typeof commands

serve(commands)
