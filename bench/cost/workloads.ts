/** The workloads use only the public interface, so that they run with each release. */
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import type { Telepathine } from '../../lib/index.js'
import { catchUp } from './catch-up.js'
import type * as DatabaseWorkloads from './database-workloads.js'
import { partition } from './partition.js'
import type { Stage } from './probe/stage.js'
import type { Counts, Round, Workload } from './workload.js'

const burstSize = 500
const heldKeys = 20_000
/** Connections that follow `joined()` within this time are a cost of joining too. */
const aftermathMs = 5_000
/** The connections of joining have closed after this time. */
const settleMs = 90_000

/** Decoded from bytes, so that V8 need not flatten them during a measurement. */
const texts = Array.from({ length: 1_000 }, (_, i) => Buffer.from(String(i).padEnd(100, 'v')).toString())
const text = (i: number): string => texts[i % texts.length] as string

/** Add new workloads at the end: the position decides the ports, and ports move the counts. */
export const workloads: Readonly<Record<string, Workload>> = {
  events: { kind: 'instructions', about: 'say to hear, 100 bytes', prepare: (stage) => events(stage, 10_000, text) },
  objects: {
    kind: 'instructions',
    about: 'say to hear, a small object',
    prepare: (stage) => events(stage, 6_000, (i) => ({ i, user: 'ada', room: 'lobby', text: 'how are you today?' })),
  },
  sets: { kind: 'instructions', about: 'set to know, over 2,000 keys', prepare: sets },
  map: { kind: 'instructions', about: 'a map write reaches the other peer', prepare: mapWrites },
  newcomer: { kind: 'instructions', about: 'one of 20,000 keys reaches a newcomer', prepare: newcomer },
  listing: { kind: 'instructions', about: 'one of 20,000 keys in getRemoteKeys', prepare: listing },
  calls: { kind: 'instructions', about: 'a call, 64 at a time', prepare: (stage) => echoes(stage, 64, 64) },
  call: { kind: 'instructions', about: 'a call, one at a time', prepare: (stage) => echoes(stage, 1, 1_200) },
  // The optimizing compiler would outweigh idle peers.
  idle: { kind: 'instructions', about: 'a second of one of 8 idle peers', v8Flags: ['--no-opt'], prepare: idle },
  // In about a third of the seeds, a new observer dials once more. The mean of four would move by 5 % with each.
  joining: { kind: 'traffic', about: 'a newcomer joins 24 settled peers', seeds: 20, count: joining },
  forming: { kind: 'traffic', about: '32 peers start together', count: forming },
  resting: { kind: 'traffic', about: 'a second of one of 8 idle peers', count: resting },
  job: onDatabase('job', 'a peer enqueues a job on PostgreSQL, runs it and reads its outcome'),
  delivery: onDatabase('delivery', 'a job on PostgreSQL for an idle worker on another peer'),
  backlog: onDatabase('backlog', 'one of 30 waiting jobs on PostgreSQL, at concurrency 1'),
  polling: onDatabase('polling', '50 calls of progress() for a waiting job on PostgreSQL'),
  session: onDatabase('session', 'round trips to PostgreSQL of a request with a session'),
  set: { kind: 'instructions', about: 'a set reaches all of 8 peers, one at a time', prepare: singleSets },
  spreading: { kind: 'traffic', about: 'a set reaches all of 8 peers, one at a time', count: spreading },
  counter: { kind: 'traffic', about: 'memory of one of 10,000 counters on a peer', count: counters },
  split40: inHalves(40),
  split80: inHalves(80),
  narrow: { kind: 'traffic', about: 'a returning peer gets 3 MB of keys at 2 Mbit/s', count: catchUp },
}

async function events(stage: Stage, count: number, valueOf: (i: number) => unknown): Promise<Round> {
  const [sender, receiver] = await stage.pair()
  let heard = 0
  receiver.hear('n', () => void heard++)
  return bursts(stage, count, { write: (i) => sender.say('n', valueOf(i)), arrived: () => heard })
}

async function sets(stage: Stage): Promise<Round> {
  const [sender, receiver] = await stage.pair()
  let known = 0
  receiver.know('*', () => void known++)
  return bursts(stage, 6_000, { write: (i) => sender.set(`key${i % 2_000}`, text(i)), arrived: () => known })
}

async function singleSets(stage: Stage): Promise<Round> {
  const [count, pauseMs] = [200, 20]
  const [sender, ...receivers] = await stage.grow(8, 10_000)
  let [written, known] = [0, 0]
  for (const receiver of receivers) receiver.know('key', () => void known++)
  return async () => {
    for (let i = 0; i < count; i++) {
      sender?.set('key', text(written++))
      await stage.time.until(() => known === written * receivers.length)
      await stage.time.pass(pauseMs)
    }
    return count
  }
}

async function spreading(stage: Stage): Promise<Counts> {
  const round = await singleSets(stage)
  let count = 0
  const { datagrams, bytes } = await stage.activity.during(async () => (count = await round()))
  return { datagrams: datagrams / count, bytes: bytes / count }
}

async function mapWrites(stage: Stage): Promise<Round> {
  const [sender, receiver] = await stage.pair()
  const [original, copy] = [sender.map('m'), receiver.map('m')]
  let written = 0
  const write = (i: number): void => {
    original.set(`key${i % 2_000}`, text(i))
    if (++written % burstSize === 0) original.set('written', written)
  }
  return bursts(stage, 4_000, { write, arrived: () => Number(copy.get('written') ?? 0) })
}

/** Writes one burst in a turn, and waits for its arrival before the next. */
function bursts(stage: Stage, count: number, flow: { write(i: number): unknown; arrived(): number }): Round {
  return async () => {
    for (let first = 0; first < count; first += burstSize) {
      const expected = flow.arrived() + burstSize
      for (let i = first; i < first + burstSize; i++) flow.write(i)
      await stage.time.until(() => flow.arrived() === expected)
    }
    return count
  }
}

async function holderOfKeys(stage: Stage): Promise<Telepathine> {
  const holder = await stage.start().joined()
  for (let i = 0; i < heldKeys; i++) holder.set(`key${i}`, text(i))
  return holder
}

async function newcomer(stage: Stage): Promise<Round> {
  const { name } = await holderOfKeys(stage)
  return async () => {
    const peer = await stage.start().ready()
    await stage.time.until(() => peer.getRemote(name, `key${heldKeys - 1}`) !== undefined)
    await peer.stop()
    return heldKeys
  }
}

async function listing(stage: Stage): Promise<Round> {
  const holder = await holderOfKeys(stage)
  const list = (): number => holder.getRemoteKeys(holder.name).length
  return () => Promise.resolve(list() + list())
}

async function echoes(stage: Stage, lanes: number, callsOfLane: number): Promise<Round> {
  const [first, second] = await stage.pair()
  const [caller, worker] = [new stage.library.Dispatcher(first), new stage.library.Dispatcher(second)]
  worker.serve('echo', (value) => value, { concurrency: 256 })
  await stage.time.pass(1_000)
  // With longer turns, heartbeats would have a larger share than they have beside real calls.
  stage.time.turnMs = 0.05
  const lane = async (): Promise<void> => {
    for (let i = 0; i < callsOfLane; i++) {
      if ((await caller.request('echo', text(0))) !== text(0)) throw new Error('echo must return its input')
    }
  }
  return () => Promise.all(Array.from({ length: lanes }, lane)).then(() => lanes * callsOfLane)
}

async function idle(stage: Stage): Promise<Round> {
  const [size, seconds] = [8, 15]
  await stage.grow(size, settleMs)
  return () => stage.time.pass(seconds * 1_000).then(() => size * seconds)
}

async function joining(stage: Stage): Promise<Counts> {
  await stage.grow(24, settleMs)
  const { connections, bytes } = await stage.activity.during(() => stage.grow(1, aftermathMs))
  return { connections, bytes }
}

async function forming(stage: Stage): Promise<Counts> {
  const { connections, bytes } = await stage.activity.during(() => stage.grow(32, aftermathMs))
  return { connections, bytes }
}

async function resting(stage: Stage): Promise<Counts> {
  const [size, seconds] = [8, 60]
  await stage.grow(size, settleMs)
  const count = async (): Promise<{ wakes: number; bytes: number }> => {
    const { timers, cancellations, reads, bytes } = await stage.activity.during(() => stage.time.pass(seconds * 1_000))
    // Node.js also wakes up for a timer that was cancelled.
    return { wakes: (timers + cancellations + reads) / size / seconds, bytes: bytes / size / seconds }
  }
  const { wakes, bytes } = await count()
  const [guest] = await stage.grow(1, aftermathMs)
  await guest?.stop()
  await stage.time.pass(settleMs)
  return { wakes, bytes, 'wakes, 1 left': (await count()).wakes }
}

/** One peer adds to each counter, and the other one reads it. */
async function counters(stage: Stage): Promise<Counts> {
  const [writer, reader] = await stage.pair()
  let written = 0
  const write = (): boolean => writer.counter(`user:${written++}`).add()
  const arrived = (): number => (written > 0 && reader.counter(`user:${written - 1}`).value === 1 ? written : 0)
  const bytesAfter = async (count: number): Promise<number> => {
    await bursts(stage, count, { write, arrived })()
    // The logs drop their copies of the writes meanwhile.
    await stage.time.pass(aftermathMs)
    return usedBytes(stage)
  }
  // The first counters also pay for compiled code and buffers.
  const before = await bytesAfter(2_000)
  return { bytes: ((await bytesAfter(10_000)) - before) / 10_000 / 2 }
}

/** Heap and array buffers. A handle takes one collection to go, and its entry another one after its finalizer. */
async function usedBytes(stage: Stage): Promise<number> {
  setFlagsFromString('--expose-gc')
  for (let i = 0; i < 3; i++) {
    ;(runInNewContext('gc') as () => void)()
    await stage.time.pass(100)
  }
  const { heapUsed, arrayBuffers } = process.memoryUsage()
  return heapUsed + arrayBuffers
}

/** Loads the workload when it runs, because the driver would take seconds to load in each run under valgrind. */
function onDatabase(name: keyof typeof DatabaseWorkloads, about: string): Workload {
  return { kind: 'database', about, count: async (...args) => (await import('./database-workloads.js'))[name](...args) }
}

/** Two seeds, because four would take minutes of CPU. */
function inHalves(size: number): Workload {
  const about = `one of ${size} peers that split in halves and heal`
  return { kind: 'traffic', about, seeds: 2, count: (stage) => partition(stage, size) }
}
