/**
 * One of the five processes of `endurance/main.ts`. It runs operations and reports what it observes, leaving all checks
 * to the parent.
 */
import { openSync, writeSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { getHeapSpaceStatistics, getHeapStatistics, writeHeapSnapshot } from 'node:v8'
import { Telepathine } from '../../lib/index.js'
import { SharedRegistry } from '../../lib/maps/shared.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { Dispatcher, openQueue, type CallError, type Queue } from '../../lib/work/index.js'
import { maxAttempts, parseValueId, valueForId } from '../endurance/operations.js'
import type { Call, Job, Observation, Operation, Outcome, TableContents, Write } from '../endurance/operations.js'
import type { ProcessSettings } from '../endurance/settings.js'
import { serve } from '../lib/serve.js'
import { sleep } from '../lib/time.js'
import { usedBytes } from '../lib/usage.js'

interface Task {
  text: string
  failures: number
}

interface StartOptions {
  serial: number
  port: number
  seeds: string[]
  /**
   * The soak test's directory, which contains its journal of observations, the queue and the `persistShared`
   * directories.
   */
  runDir: string
  settings: ProcessSettings
}

let peer: Telepathine
let work: Dispatcher
let queue: Queue
let record: (observation: Observation) => void
/** In-flight calls and enqueues. The `stop` command waits for them before it shuts down the peer. */
const pending = new Set<Promise<unknown>>()

async function handle({ text, failures }: Task, attempt: number): Promise<{ text: string; attempt: number }> {
  const id = parseValueId(text)
  record({ kind: 'began', id, attempt })
  await sleep(id % 300)
  if (attempt <= failures) throw new Error('planned')
  return { text, attempt }
}

async function awaitOutcome(running: Promise<unknown>): Promise<Outcome> {
  try {
    const { text, attempt } = (await running) as Awaited<ReturnType<typeof handle>>
    return { result: parseValueId(text), attempt }
  } catch (error) {
    const { code, peer, maybeExecuted } = error as CallError
    return { code, peer, maybeExecuted }
  }
}

function track<T>(running: Promise<T>): Promise<T> {
  pending.add(running)
  return running.finally(() => pending.delete(running))
}

async function call({ id, throws, idempotent }: Call): Promise<void> {
  const task: Task = { text: valueForId(id), failures: throws ? 1 : 0 }
  record({
    kind: 'ended',
    id,
    outcome: await awaitOutcome(work.request('call', task, { idempotent, timeout: 20_000 })),
  })
}

async function job({ id, failures, token }: Job): Promise<void> {
  const task: Task = { text: valueForId(id), failures }
  token ??= await track(work.enqueue('job', task, { key: `${id}`, attempts: maxAttempts, backoff: 20 }))
  record({ kind: 'stored', id, token })
  const outcome = await awaitOutcome(work.outcome(token))
  if (outcome.code !== 'ERR_STOPPED') record({ kind: 'ended', id, outcome })
}

function write(operation: Write): void {
  const [kind, name = ''] = operation.table.split(' ')
  if (operation.kind === 'add') peer.counter(name).add(operation.amount)
  else if (operation.kind === 'clear' && kind === 'counter') peer.counter(name).delete()
  else if (operation.kind === 'clear') peer.map(name).clear()
  else {
    const table = kind === 'map' ? peer.map(name) : peer
    if (operation.kind === 'delete') return void table.delete(operation.key)
    const { id, key, lifetimeMs } = operation
    table.set(key, valueForId(id), lifetimeMs === undefined ? undefined : Date.now() + lifetimeMs)
  }
}

function read(table: string): TableContents[string] {
  const [kind, name = ''] = table.split(' ')
  if (kind === 'counter') return { sum: peer.counter(name).value }
  const entries = kind === 'map' ? peer.map(name) : peer.entries(name)
  return Object.fromEntries([...entries].map(([key, text]) => [key, parseValueId(text)]))
}

const recordError = (error: unknown): void => record({ kind: 'error', message: String(error) })

/** Returns a breakdown of resident memory, which heap snapshots don't show. Mapped files are only reported on Linux. */
function residentMemoryBreakdown(): Record<string, number> {
  const young = getHeapSpaceStatistics().find(({ space_name }) => space_name === 'new_space')?.physical_space_size ?? 0
  const status = process.platform === 'linux' ? readFileSync('/proc/self/status', 'utf8') : ''
  const fileKb = /^RssFile:\s*(\d+)/m.exec(status)?.[1]
  return {
    'resident young heap': young,
    'resident old heap': getHeapStatistics().total_physical_size - young,
    ...(fileKb !== undefined && { 'resident files': Number(fileKb) * 1_024 }),
  }
}

const commands = {
  /** Joins the cluster, and reads `tables` immediately afterward. */
  async start({ serial, port, seeds, runDir, settings }: StartOptions, tables: string[]): Promise<TableContents> {
    const { directory, ...options } = settings
    const journal = openSync(join(runDir, 'journal'), 'a')
    record = (observation) => void writeSync(journal, `${JSON.stringify([serial, observation])}\n`)
    queue = await openQueue(`file:${join(runDir, 'queue')}`)
    peer = new Telepathine(port, seeds, {
      ...options,
      http: serial === 0 && { processMetrics: false },
      ...(directory !== undefined && { persistShared: join(runDir, directory) }),
    })
    peer.on('error', recordError)
    peer.on('events:missed', (sender, count) => recordError(`missed ${count} events of ${sender}`))
    peer.know('*', (owner, text) => record({ kind: 'saw', owner, id: parseValueId(text) }))
    peer.hear<{ sender: number; serial: number; text: string }>('news', ({ sender, serial, text }) =>
      record({ kind: 'heard', sender, serial, isIntact: parseValueId(text) > 0 }),
    )
    work = new Dispatcher(peer, { queue })
    work.serve('call', (task: Task) => handle(task, 1))
    work.serve('job', (task: Task, { attempt }) => handle(task, attempt), { durable: true, concurrency: 4 })
    await peer.start().joined()
    return commands.view(tables)
  },

  run(operations: Operation[]): void {
    for (const each of operations) {
      if (each.kind === 'call') void track(call(each))
      else if (each.kind === 'job') job(each).catch(recordError)
      else if (each.kind === 'say') peer.say('news', { ...each, text: valueForId(each.id) })
      else write(each)
    }
  },

  /** Runs the final operations, and starts a graceful shutdown in the same event loop iteration. */
  async stop(operations: Operation[]): Promise<void> {
    await Promise.allSettled(pending)
    commands.run(operations)
    await peer.stop({ grace: 10_000, timeoutMS: 10_000 })
    await queue.close()
  },

  view: (tables: string[]): TableContents => Object.fromEntries(tables.map((table) => [table, read(table)])),

  flush: (): Promise<void> => peer.flushShared(),

  /** Loads a `persistShared` directory without joining a cluster, which also compacts it, and reads `tables`. */
  async restore(directory: string, tables: string[]): Promise<TableContents> {
    peer = await new Telepathine(0, [], { persistShared: directory }).start().ready()
    const view = commands.view(tables)
    await peer.stop()
    return view
  },

  livePeers: (): string[] => peer.livePeers(),

  /** Returns the number of shares in each non-empty counter among `tables`. */
  sharesPerCounter(tables: string[]): number[] {
    const { gossip } = (getPeerPort(peer).getInstance(SharedRegistry) as SharedRegistry).tables.peer
    return tables
      .map((table) => table.split(' '))
      .map(([kind, name = '']) => (kind === 'counter' ? (gossip.tables.known('C', name)?.size ?? 0) : 0))
      .filter((shares) => shares > 0)
  },

  /** Counts the jobs that are left in the queue. */
  async jobsLeft(): Promise<{ unfinished: number; dead: number }> {
    const { waiting = 0, delayed = 0, running = 0, dead = 0 } = (await work.queues())[0] ?? {}
    return { unfinished: waiting + delayed + running, dead }
  },

  /** Returns the memory usage in bytes, after a full garbage collection. */
  async memory(): Promise<Record<string, number>> {
    await usedBytes()
    const { heapUsed, external, rss } = process.memoryUsage()
    const spaces = getHeapSpaceStatistics().map((space) => [space.space_name, space.space_used_size] as const)
    const used = Object.fromEntries(spaces.filter(([, bytes]) => bytes > 0))
    return { heap: heapUsed, ...used, external, rss, ...residentMemoryBreakdown() }
  },

  snapshot: (file: string): string => writeHeapSnapshot(file),
}

/** Commands for the parent process. */
export type EnduranceCommands = typeof commands

serve(commands)
