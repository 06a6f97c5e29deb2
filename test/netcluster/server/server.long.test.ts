/** Tests servers and agents in separate processes. Set `SEED` and `ROUNDS` to vary the randomized run. */
import { readdir } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { seededRandom, shuffle } from '../../../lib/common/pure/random.js'
import type * as netcluster from '../../../lib/netcluster/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { Program } from '../../fixtures/program.js'
import { buildCurrentPackage, previousRelease, releasedPackage } from '../../fixtures/release.js'
import { freePorts } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { socketFolder } from '../fixtures/channels.js'

const present = await buildCurrentPackage(t)
const run = await Program.of(t, join(import.meta.dirname, '../fixtures/part.ts'))
t.jobs = 4
t.setTimeout(fileTimeoutMs)

async function starter(t: Test): Promise<[(role: string) => Promise<Program>, socketdir: string]> {
  const socketdir = await socketFolder(t)
  return [
    async (role) => {
      const program = run(present, socketdir, role)
      await program.logs('up\n')
      return program
    },
    socketdir,
  ]
}

const numbers = (program: Program, word: string): number[] => program.logged(word).map(([n]) => Number(n))
const missedBy = (program: Program): number => numbers(program, 'missed').reduce((sum, count) => sum + count, 0)
const range = (first: number, count: number): number[] => Array.from({ length: count }, (_, i) => first + i)

/**
 * Emits small messages until every receiver has received the latest one. One message isn't enough, because a lagging
 * receiver may miss it. Returns how many were emitted.
 */
async function fence(sender: Program, receivers: readonly Program[], first: number): Promise<number> {
  for (let n = first; n < first + 30; n++) {
    sender.order('emit', n, 1, 0)
    const isHeard = (): boolean => receivers.every(({ stdout }) => stdout.includes(`heard ${n}\n`))
    if (
      await until(isHeard, 3_000).then(
        () => true,
        () => false,
      )
    )
      return n + 1 - first
  }
  throw new Error('no message reaches all receivers')
}

const onLoopback = { listen: '127.0.0.1:0', addr: '239.255.44.54', dumpnet: false }

const seed = Number(process.env['SEED'] ?? 1)
void t.test(`every message arrives or is reported as lost despite crashes and stalls (seed ${seed})`, async (t) => {
  const [start] = await starter(t)
  const random = seededRandom(seed)
  const faults = ['server SIGTERM', 'server SIGKILL', 'sender SIGTERM', 'sender SIGKILL']
  let server = await start('server')
  let [sender, ...receivers] = (await Promise.all([start('A'), start('B'), start('C')])) as [Program, ...Program[]]
  let plan: string[] = []
  for (let round = 0, first = 0; round < Number(process.env['ROUNDS'] ?? faults.length); round++) {
    if (plan.length === 0) plan = shuffle(random, [...faults])
    const [victim, signal] = plan.pop()!.split(' ') as [string, NodeJS.Signals]
    const [count, bytes] = [1_000 + random.below(2_000), 1_000 + random.below(10_000)]
    const missedBefore = receivers.map(missedBy)
    const connections = receivers.map((receiver) => receiver.stdout.split('up\n').length - 1)
    const emitter = sender
    const index = random.below(2)
    const [busy, other] = [receivers[index]!, receivers[1 - index]!]
    busy.child.kill('SIGSTOP')
    sender.order('emit', first, count, bytes)
    await sender.logs(`emitted ${first} `)
    // Picks a random point for the fault, so that it can occur before or after the server stops waiting for the stalled
    // receiver.
    const awaited = `heard ${first + (victim === 'server' ? random.below(count) : 0)}\n`
    await until(() => other.stdout.includes(awaited) || missedBy(other) > missedBefore[1 - index]!)
    const ending = victim === 'server' ? server : sender
    ending.child.kill(signal)
    await sleep(random.below(200))
    busy.child.kill('SIGCONT')
    await ending.ended
    if (victim === 'server') {
      // Delivery to a disconnected receiver isn't guaranteed, so pause the sender until both have reconnected.
      sender.child.kill('SIGSTOP')
      server = await start('server')
      await Promise.all(receivers.map((receiver, i) => receiver.logs('up\n', connections[i]! + 1)))
      sender.child.kill('SIGCONT')
    } else sender = await start('A')

    const fences = await fence(sender, receivers, first + count)
    const undelivered = new Set(numbers(emitter, 'undelivered'))
    const heard = receivers.map((receiver) => numbers(receiver, 'heard').filter((n) => n >= first))
    // A killed sender can't report the messages that it hadn't sent yet.
    const isKilled = victim === 'sender' && signal === 'SIGKILL'
    const last = isKilled ? Math.max(...heard.flat().filter((n) => n < first + count)) : Infinity
    heard.forEach((got, i) => {
      const arrived = new Set(got)
      const absent = range(first, count + fences).filter((n) => !arrived.has(n))
      const unreported = absent.filter((n) => !undelivered.has(n) && n <= last)
      const missed = missedBy(receivers[i]!) - missedBefore[i]!
      const what = `round ${round}, ${signal} to the ${victim}, receiver ${i}`
      t.ok(
        got.every((n, at) => at === 0 || n > got[at - 1]!),
        `${what}: once, and in order`,
      )
      const counts = `${got.length} heard, ${absent.length} absent, ${unreported.length} not undelivered`
      t.ok(unreported.length <= missed && missed <= absent.length, `${what}: ${counts}, ${missed} missed`)
    })
    first += count + fences
    if (random.unit() < 0.5) {
      busy.child.kill(random.unit() < 0.5 ? 'SIGTERM' : 'SIGKILL')
      await busy.ended
      receivers = receivers.with(index, await start(index === 0 ? 'B' : 'C'))
    }
  }
})

for (const signal of ['SIGTERM', 'SIGKILL'] as const) {
  void t.test(`an agent that is stalled when the server gets a ${signal} learns how much it missed`, async (t) => {
    const [start, socketdir] = await starter(t)
    const server = await start('server')
    const [sender, witness, busy] = await Promise.all([start('A'), start('B'), start('C')])
    busy.child.kill('SIGSTOP')
    sender.order('emit', 0, 2_000, 10_000)
    await sender.logs('emitted')
    const count = 2_000 + (await fence(sender, [witness], 2_000))
    server.child.kill(signal)
    await server.ended
    busy.child.kill('SIGCONT')
    await busy.logs('missed')
    const heard = numbers(busy, 'heard')
    t.ok(heard.length > 0, 'the messages in its socket arrive')
    t.strictSame([heard, missedBy(busy)], [range(0, heard.length), count - heard.length])
    if (signal === 'SIGKILL') return
    t.match(server.stdout, /error up to \d+ messages were lost: the agent of process \d+ on channel C did not read/)
    t.strictSame(await readdir(socketdir), [])
  })
}

/** A server and its agent, from their start until they are replaced. */
interface Machine {
  /** The position in the order in which the machines started. */
  readonly id: number
  readonly server: netcluster.NCServer
  readonly agent: netcluster.NCAgent
  /** The message numbers that the agent has received, keyed by the sender's `id`. */
  readonly heard: Map<number, number[]>
  sent: number
}

void t.test(
  `servers are upgraded from ${previousRelease.version} and rolled back without losing a message`,
  async (t) => {
    const load = (folder: string): Promise<typeof netcluster> => import(join(folder, 'dist/lib/netcluster/index.js'))
    const [old, own] = [await load(await releasedPackage()), await load(present)]
    const port = await freePorts(4)
    const seeds = [1, 2, 3].map((n) => `127.0.0.1:${port + n}`)
    const socketdirs = await Promise.all(seeds.map(() => socketFolder(t)))
    const errors: unknown[] = []
    const all: Machine[] = []
    const running = new Map<number, Machine>()
    const traffic = setInterval(() => {
      for (const machine of running.values()) machine.agent.emit('n', [machine.id, machine.sent++])
    }, 2)
    t.teardown(() => clearInterval(traffic))

    const start = async (slot: number, library: typeof netcluster): Promise<void> => {
      const socketdir = socketdirs[slot]!
      const server = new library.NCServer().on('error', (error) => /messages/.test(error.message) && errors.push(error))
      const channels = { control: {}, A: { propagatetonet: true } }
      server.config = { ...onLoopback, socketdir, channels, seeds, port, listen: seeds[slot]! }
      t.teardown(() => server.stop())
      await server.start()
      // The first machine's agent always runs a different release than its server.
      const agent = new (slot > 0 ? library : library === old ? own : old).NCAgent({ socketdir })
      t.teardown(() => (running.clear(), agent.disconnect()))
      const heard = new Map<number, number[]>()
      agent.on<[number, number]>('n', ({ data: [id, n] }) => heard.get(id)?.push(n) ?? heard.set(id, [n]))
      agent.events.on('undelivered', (packets) => errors.push(packets))
      agent.events.on('missed', (count) => errors.push(count))
      await agent.connect('A')
      const machine = { id: all.length, server, agent, heard, sent: 0 }
      all.push(machine)
      running.set(slot, machine)
    }
    /** Waits until every running agent has received the next message of each of the others. */
    const catchUp = (): Promise<unknown> => {
      const next = [...running.values()].map(({ id, sent }) => [id, sent] as const)
      return until(() =>
        [...running.values()].every(({ heard }) => next.every(([id, n]) => (heard.get(id)?.at(-1) ?? -1) >= n)),
      )
    }

    for (const slot of seeds.keys()) await start(slot, old)
    await catchUp()
    for (const library of [own, old]) {
      for (const slot of seeds.keys()) {
        const leaving = running.get(slot)!
        running.delete(slot)
        await leaving.agent.disconnect()
        await leaving.server.stop()
        await start(slot, library)
        await catchUp()
        const staying = [...running.values()].filter((each) => each !== running.get(slot))
        await until(() => staying.every(({ heard }) => heard.get(leaving.id)?.at(-1) === leaving.sent - 1))
      }
    }
    for (const { id, heard } of all) {
      for (const [sender, got] of heard) {
        // An agent only misses the messages that were sent before it was connected.
        const first = sender >= id ? 0 : got[0]!
        t.equal(got.join(), range(first, got.length).join(), `${id} receives from ${sender} in order, without gaps`)
      }
    }
    t.strictSame(errors, [])
  },
)
