import { once } from 'node:events'
import { join } from 'node:path'
import { WebSocket } from 'ws'
import { liveProtocol, liveProtocolVersion } from '../../lib/http/live/protocol.js'
import type { StateKind, StallsCommands } from '../children/stalls.js'
import { endAll, spawnChild, type Child } from './child.js'
import { freePorts } from './peers.js'
import { sleep, until } from './time.js'
import { stallV8Flags } from './stall-monitor.js'

type Peer = Child<StallsCommands>

/**
 * The peers' `forgetAfterMS` option. It exceeds every other interval by which the benchmark advances the clocks, so
 * that a peer doesn't conclude from a clock jump that its machine was suspended.
 */
export const forgetAfterMs = 30 * 86_400_000
const waitTimeoutMs = 120_000

/** A writer and two readers, each in its own process. The second reader has a listener for every change. */
export class StallCluster {
  writer!: Peer
  readers: Peer[] = []
  readonly #stateKind: StateKind
  readonly #dir: string
  #ports: number[] = []
  #clockOffsetMs = 0
  #isWriterDead = false

  /** @param dir the directory in which the peers store their snapshots */
  constructor(stateKind: StateKind, dir: string) {
    this.#stateKind = stateKind
    this.#dir = dir
  }

  get all(): Peer[] {
    return this.#isWriterDead ? this.readers : [this.writer, ...this.readers]
  }

  /** Starts the writer's process, replacing the previous one, if any. */
  async startWriter(): Promise<void> {
    if (this.#ports.length === 0) this.#ports = await freePorts(3)
    else await this.writer.end()
    this.writer = await this.#start(0)
  }

  async killWriter(): Promise<void> {
    this.#isWriterDead = true
    this.writer.signal('SIGKILL')
    await this.writer.end()
  }

  /** Waits until all peers are idle. Returns each one's longest event loop stall since the last call, keyed by role. */
  async longestStalls(): Promise<Map<string, number>> {
    const roles = ['writer', 'reader', 'reader with listeners'].slice(Number(this.#isWriterDead))
    const stallsMs = await Promise.all(this.all.map((peer) => peer.call('longest')))
    return new Map(stallsMs.map((ms, i) => [roles[i] as string, ms]))
  }

  async startReaders(): Promise<void> {
    this.readers = await Promise.all([this.#start(1), this.#start(2)])
  }

  async #start(index: number): Promise<Peer> {
    const child = await spawnChild<StallsCommands>('stalls', { execArgv: stallV8Flags })
    // Discard the stall caused by loading the program, which isn't the library's cost.
    await child.call('longest')
    await child.call('skip', this.#clockOffsetMs)
    const port = this.#ports[index] as number
    const seeds = index > 0 ? [this.#name(0)] : this.readers.map((_, i) => this.#name(i + 1))
    const snapshot = join(this.#dir, `${port}.json`)
    await child.call('start', { port, seeds, snapshot, listens: index === 2, forgetAfterMS: forgetAfterMs })
    return child
  }

  #name(index: number): string {
    return `127.0.0.1:${this.#ports[index]}`
  }

  /** Advances the peers' clocks, and waits for them to notice at their next heartbeat. */
  async advanceClocks(ms: number, peers = this.all): Promise<void> {
    this.#clockOffsetMs += ms
    await Promise.all(peers.map((peer) => peer.call('skip', ms)))
    await sleep(700)
  }

  /** Waits until entry `n` is readable on both readers or, if `isThere` is false, on neither. */
  waitForEntry(n: number, isThere = true): Promise<void> {
    const has = (reader: Peer) => reader.call('has', this.#stateKind, this.#name(0), n)
    return this.#waitForReaders(`entry ${n} is ${isThere ? 'there' : 'gone'}`, async (r) => (await has(r)) === isThere)
  }

  /**
   * Waits until the writer appears in both readers' lists of live or known peers, as selected by `among`. If `isListed`
   * is false, waits until it appears in neither.
   */
  waitForWriterStatus(among: 'live' | 'known', isListed: boolean): Promise<void> {
    const lists = async (reader: Peer) => (await reader.call(among)).includes(this.#name(0))
    return this.#waitForReaders(
      `the writer is ${isListed ? '' : 'not '}${among}`,
      async (r) => (await lists(r)) === isListed,
    )
  }

  #waitForReaders(what: string, condition: (reader: Peer) => Promise<boolean>): Promise<void> {
    return until(what, async () => (await Promise.all(this.readers.map(condition))).every(Boolean), waitTimeoutMs, 100)
  }

  /** Freezes the readers until the writer has declared them dead, runs `meanwhile`, and then resumes them. */
  async withReadersFrozen(meanwhile: () => Promise<void>): Promise<void> {
    for (const reader of this.readers) reader.signal('SIGSTOP')
    await until('the readers are dead', async () => (await this.writer.call('live')).length === 0, waitTimeoutMs, 100)
    await meanwhile()
    for (const reader of this.readers) reader.signal('SIGCONT')
  }

  /** Sends a GET request to the first reader, and reads the whole response. */
  async get(path: string): Promise<void> {
    const response = await fetch(`http://${this.#name(1)}${path.replace(':writer', this.#name(0))}`)
    if (!response.ok) throw new Error(`GET ${path}: ${response.status}`)
    await response.arrayBuffer()
  }

  /** Connects to the first reader's live feed as the dashboard does, and waits until it returns keys. */
  async openDashboard(): Promise<void> {
    const socket = new WebSocket(`ws://${this.#name(1)}/live`, liveProtocol)
    let hasKeys = false
    socket.on('message', (text: Buffer) => (hasKeys ||= 'keys' in (JSON.parse(text.toString()) as object)))
    await once(socket, 'open')
    socket.send(JSON.stringify({ type: 'hello', version: liveProtocolVersion, want: { keys: {} } }))
    await until('the dashboard shows keys', () => hasKeys, waitTimeoutMs)
    await sleep(1_000)
    socket.close()
  }

  end(): Promise<void> {
    return endAll(this.all)
  }
}
