import { fork, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { fileURLToPath } from 'node:url'
import { aliveTimers } from '../../common/async/timers.js'
import { within } from '../../common/async/wait.js'
import { packagedProgram } from '../../common/packaged.js'
import { now, type Order, type Report } from './report.js'

/** Time for a peer to leave the cluster before its process is killed. */
const stopMs = 2_000

/** A peer in a process of its own, with its reports. */
export class PeerProcess {
  /** Number in the demo, from 1. */
  readonly number: number
  readonly #child: ChildProcess
  readonly #reports: Report[] = []
  /** Called at the next report. */
  readonly #waiting = new Set<() => void>()
  #follower: ((report: Report) => void) | undefined
  #name = ''
  #port = 0

  constructor(number: number) {
    this.number = number
    const script = fileURLToPath(packagedProgram('cli/demo/peer.js'))
    // A child that inherits a pipe switches it to blocking mode, so a stalled reader would freeze this process.
    this.#child = fork(script, { stdio: ['ignore', 'ignore', 'pipe', 'ipc'] })
    this.#child.stderr?.on('data', (chunk: Buffer) => process.stderr.write(chunk))
    this.#child.on('message', (report: Report) => {
      if (report.what === 'started') ({ name: this.#name, port: this.#port } = report)
      if (this.#follower) return this.#follower(report)
      this.#reports.push(report)
      this.#wake()
    })
    this.#child.on('exit', () => this.#wake())
    // after a failed send, the expected report times out
    this.#child.on('error', () => this.#wake())
  }

  /** The peer's name; empty until it has started. */
  get name(): string {
    return this.#name
  }

  get port(): number {
    return this.#port
  }

  get pid(): number {
    return this.#child.pid ?? 0
  }

  get isRunning(): boolean {
    return this.#child.exitCode === null && this.#child.signalCode === null
  }

  /** Sends an order to the peer. */
  order(order: Order): void {
    if (this.#child.connected) this.#child.send(order)
  }

  /**
   * Resolves to the first matching report since the time `since`; undefined after `ms`, or when the process has ended.
   */
  async report(test: (report: Report) => boolean, since: number, ms: number): Promise<Report | undefined> {
    const deadline = now() + ms
    for (;;) {
      const found = this.#reports.find((report) => report.at >= since && test(report))
      const leftMs = deadline - now()
      if (found || leftMs <= 0 || !this.isRunning) return found
      await within(aliveTimers, leftMs, new Promise<void>((resolve) => this.#waiting.add(resolve)))
    }
  }

  /** Passes all further reports to `follower` and no longer stores them. */
  follow(follower: (report: Report) => void): void {
    this.#follower = follower
  }

  /** Kills the process, so that the peer cannot leave the cluster properly. */
  async kill(): Promise<void> {
    this.#child.kill('SIGKILL')
    if (this.isRunning) await once(this.#child, 'exit')
  }

  /** Stops the peer, which leaves the cluster, and its process. */
  async stop(): Promise<void> {
    if (!this.isRunning) return
    const timer = setTimeout(() => this.#child.kill('SIGKILL'), stopMs)
    this.order({ do: 'stop' })
    await once(this.#child, 'exit')
    clearTimeout(timer)
  }

  #wake(): void {
    const waiting = [...this.#waiting]
    this.#waiting.clear()
    for (const wake of waiting) wake()
  }
}

/** The processes of the demo. */
export class Cluster {
  readonly peers: PeerProcess[] = []
  #stopped = false

  /** Starts a process. It replaces `instead`, a process that has ended. */
  launch(instead?: PeerProcess): PeerProcess {
    if (this.#stopped) throw new Error('interrupted')
    const peer = new PeerProcess(instead?.number ?? this.peers.length + 1)
    this.peers[peer.number - 1] = peer
    return peer
  }

  /** Stops all peers. Resolves when every process has ended. */
  async stop(): Promise<void> {
    this.#stopped = true
    await Promise.all(this.peers.map((peer) => peer.stop()))
  }
}
