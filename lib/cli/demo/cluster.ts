import { fork, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { fileURLToPath } from 'node:url'
import { refSystemTimers } from '../../common/async/timers.js'
import { raceTimeout } from '../../common/async/wait.js'
import { resolveProgramURL } from '../../common/packaged.js'
import { now, type DemoCommand, type Report } from './report.js'

/** How long a peer has to leave the cluster before its process is killed. */
const stopTimeoutMs = 2_000

/** A demo peer running in a child process, along with the reports that it has sent. */
export class PeerProcess {
  /** The peer's number in the demo, starting from 1. */
  readonly number: number
  readonly #child: ChildProcess
  readonly #reports: Report[] = []
  /** Callbacks to run when the next report arrives. */
  readonly #waiters = new Set<() => void>()
  #listener: ((report: Report) => void) | undefined
  #name = ''
  #port = 0

  constructor(number: number) {
    this.number = number
    const script = fileURLToPath(resolveProgramURL('cli/demo/peer.js'))
    // Pipe stderr instead of inheriting it. A child switches an inherited pipe to blocking mode, so a stalled reader
    // would freeze this process.
    this.#child = fork(script, { stdio: ['ignore', 'ignore', 'pipe', 'ipc'] })
    this.#child.stderr?.on('data', (chunk: Buffer) => process.stderr.write(chunk))
    this.#child.on('message', (report: Report) => {
      if (report.what === 'started') ({ name: this.#name, port: this.#port } = report)
      if (this.#listener) return this.#listener(report)
      this.#reports.push(report)
      this.#wakeWaiters()
    })
    this.#child.on('exit', () => this.#wakeWaiters())
    // Ignore failed sends, because the caller will time out while waiting for the expected report.
    this.#child.on('error', () => this.#wakeWaiters())
  }

  /** The peer's name, which is empty until it has started. */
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

  /** Sends a command to the peer. */
  send(command: DemoCommand): void {
    if (this.#child.connected) this.#child.send(command)
  }

  /**
   * Resolves with the first matching report sent at or after `since`. Resolves with undefined after `ms`, or if the
   * process exits.
   */
  async report(test: (report: Report) => boolean, since: number, ms: number): Promise<Report | undefined> {
    const deadline = now() + ms
    for (;;) {
      const found = this.#reports.find((report) => report.at >= since && test(report))
      const leftMs = deadline - now()
      if (found || leftMs <= 0 || !this.isRunning) return found
      await raceTimeout(refSystemTimers, leftMs, new Promise<void>((resolve) => this.#waiters.add(resolve)))
    }
  }

  /** Passes all future reports to `listener` instead of storing them. */
  forwardReports(listener: (report: Report) => void): void {
    this.#listener = listener
  }

  /** Kills the process, so that the peer has no chance to leave the cluster gracefully. */
  async kill(): Promise<void> {
    this.#child.kill('SIGKILL')
    if (this.isRunning) await once(this.#child, 'exit')
  }

  /** Tells the peer to leave the cluster, and waits for its process to exit. */
  async stop(): Promise<void> {
    if (!this.isRunning) return
    const timer = setTimeout(() => this.#child.kill('SIGKILL'), stopTimeoutMs)
    this.send({ do: 'stop' })
    await once(this.#child, 'exit')
    clearTimeout(timer)
  }

  #wakeWaiters(): void {
    const waiting = [...this.#waiters]
    this.#waiters.clear()
    for (const wake of waiting) wake()
  }
}

/** The demo's peer processes. */
export class DemoCluster {
  readonly peers: PeerProcess[] = []
  #stopped = false

  /** Starts a peer process. If `replaced` is given, the new process takes over the number of that exited process. */
  launch(replaced?: PeerProcess): PeerProcess {
    if (this.#stopped) throw new Error('interrupted')
    const peer = new PeerProcess(replaced?.number ?? this.peers.length + 1)
    this.peers[peer.number - 1] = peer
    return peer
  }

  /** Stops all peers. Resolves when every process has exited. */
  async stop(): Promise<void> {
    this.#stopped = true
    await Promise.all(this.peers.map((peer) => peer.stop()))
  }
}
