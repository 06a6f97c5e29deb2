/**
 * Tests recovery with real processes and clients. Usage: `recovery.deep.test.ts [seed]`. The seed reproduces the random
 * choices, but not their timing.
 */
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { io } from 'socket.io-client'
import t, { type Test } from 'tap'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { Script } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { flawsOf, type Tick } from './fixtures/ticks.js'

const random = seededRandom(Number(process.argv[2] ?? 1))
const any = <T>(items: Iterable<T>): T => {
  const list = [...items]
  return list[Math.floor(random.unit() * list.length)]!
}

interface Process {
  readonly sender: number
  readonly script: Script
  readonly name: string
  readonly url: string
}

/** Three servers that emit ticks, and 200 clients that randomly disconnect and reconnect to any server. */
class Site {
  readonly all: Process[] = []
  readonly live = new Set<Process>()
  /** Each client's packets, with one list per session. A connection that fails to recover starts a new session. */
  readonly clients: Tick[][][] = []
  recovered = 0
  readonly #t: Test
  readonly #sockets: ReturnType<typeof io>[] = []
  #drops: NodeJS.Timeout | undefined

  constructor(test: Test) {
    this.#t = test
    test.teardown(() => {
      clearInterval(this.#drops)
      for (const socket of this.#sockets) socket.close()
    })
  }

  get refused(): number {
    return this.clients.reduce((sum, runs) => sum + runs.length - 1, 0)
  }

  async start(): Promise<this> {
    for (let i = 0; i < 3; i++) await this.add()
    for (let i = 0; i < 200; i++) this.#connect()
    await until(() => this.#sockets.every(({ connected }) => connected))
    for (const { script } of this.live) script.child.stdin!.write('start\n')
    await until(() => this.clients.every(([run]) => run!.length > 0))
    this.#drops = setInterval(() => {
      const socket = any(this.#sockets)
      if (socket.connected) socket.io.engine.close()
    }, 50)
    await sleep(1_000)
    return this
  }

  async add(): Promise<Process> {
    const sender = this.all.length
    const seeds = [...this.live].map(({ name }) => name)
    const script = new Script(this.#t, join(import.meta.dirname, 'fixtures/tick-server.ts'), [String(sender), ...seeds])
    if (!(await script.prints((lines) => lines.length === 1))) throw new Error(script.stderr)
    const [name = '', url = ''] = script.lines[0]!.split(' ')
    const server = { sender, script, name, url }
    this.all.push(server)
    this.live.add(server)
    return server
  }

  /**
   * Waits for the clients to reconnect, then has the live servers emit their last packets. Returns a description of
   * each packet that was lost, duplicated or reordered within a session.
   */
  async end(): Promise<string[]> {
    await sleep(3_000)
    clearInterval(this.#drops)
    const counts = this.clients.map((runs) => runs.flat().length)
    const hasMore = (i: number): boolean => this.clients[i]!.flat().length > counts[i]!
    await until(() => this.#sockets.every(({ connected }, i) => connected && hasMore(i)))
    for (const { script } of this.live) script.child.stdin!.write('stop\n')
    await until(() => [...this.live].every(({ script }) => script.lines.length === 2))
    const last = [...this.live].map(({ sender, script }): Tick => [sender, Number(script.lines[1])])
    const flaws = (): string[] => this.clients.flatMap((runs, i) => flawsOf(runs, last).map((flaw) => `${i}: ${flaw}`))
    // Ignores a timeout, because the list of violations is more informative than the error.
    await until(() => flaws().length === 0).catch(() => undefined)
    return flaws()
  }

  #connect(): void {
    const runs: Tick[][] = []
    const options = { transports: ['websocket'], forceNew: true, reconnectionDelay: 100, reconnectionDelayMax: 300 }
    const socket = io(any(this.live).url, options)
    socket.io.on('reconnect_attempt', () => Object.assign(socket.io, { uri: any(this.live).url }))
    // Buffers the packets of a new connection, because the client emits them before its `connect` event tells us
    // whether the session was recovered.
    let early: Tick[] | undefined = []
    socket.on('tick', (tick: Tick) => (early ?? runs.at(-1)!).push(tick))
    socket.on('disconnect', () => (early = []))
    socket.on('connect', () => {
      if (socket.recovered) this.recovered++
      else runs.push([])
      runs.at(-1)!.push(...early!)
      early = undefined
    })
    this.#sockets.push(socket)
    this.clients.push(runs)
  }
}

t.setTimeout(fileTimeoutMs)

t.test('200 clients receive each packet once and in order during a rolling deploy of three servers', async (t) => {
  const site = await new Site(t).start()
  for (const old of site.all.slice()) {
    const next = await site.add()
    next.script.child.stdin!.write('start\n')
    site.live.delete(old)
    old.script.child.kill('SIGTERM')
    t.equal(await old.script.ended, 0)
  }
  t.strictSame(await site.end(), [])
  const total = site.all.reduce((sum, { script }) => sum + Number(script.lines[1]), 0)
  t.equal(site.refused, 0, `${site.recovered} recoveries, ${site.refused} rejections`)
  t.equal(site.clients.filter((runs) => runs.flat().length === total).length, 200, `clients with all ${total} packets`)
})

t.test('after a server is killed, each client either gets every packet or is told that recovery failed', async (t) => {
  const site = await new Site(t).start()
  const victim = any(site.live)
  site.live.delete(victim)
  victim.script.child.kill('SIGKILL')
  t.strictSame(await site.end(), [])
  t.ok(site.recovered > 0 && site.refused > 0, `${site.recovered} recoveries, ${site.refused} rejections`)
})

t.test('after a server stalls for 40 s, each client gets every packet or is told that recovery failed', async (t) => {
  const site = await new Site(t).start()
  const { child } = any(site.live).script
  child.kill('SIGSTOP')
  await sleep(40_000)
  child.kill('SIGCONT')
  t.strictSame(await site.end(), [])
  t.ok(site.recovered > 0, `${site.recovered} recoveries, ${site.refused} rejections`)
})
