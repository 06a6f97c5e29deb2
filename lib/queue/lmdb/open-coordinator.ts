import { once } from 'node:events'
import { readlinkSync } from 'node:fs'
import { createConnection, type Socket } from 'node:net'
import { refSystemTimers, every } from '../../common/async/timers.js'
import { deferred, raceTimeout } from '../../common/async/wait.js'
import { TelepathineError } from '../../common/errors.js'
import { readLines } from './lines.js'
import type { SocketDirectory } from './socket-directory.js'

/** How long a process that is opening the queue's directory waits for each of the other processes to respond. */
const responseTimeoutMs = 2_000
/**
 * Interval between the `wait` heartbeats that a process sends while it is pausing its commits for another process. The
 * heartbeats stop once the pause has taken effect.
 */
const heartbeatIntervalMs = 500
/**
 * Maximum time that a process pauses its commits for another process that is opening the directory, even if that
 * process hasn't closed its connection.
 */
const maxCommitPauseMs = 5_000
/**
 * The response that rejects an open request from a process with the same PID as this one. LMDB can't distinguish two
 * such processes.
 */
const pidConflictResponse = 'twin'

/**
 * Prevents commits while a process opens the queue's directory.
 *
 * This works around the LMDB bug ITS#9496, which is fixed upstream but not yet in any release of lmdb-js. A process
 * that opens the directory reads the number of the last transaction, and writes it back a moment later. If another
 * process commits in between, the next transaction overwrites that commit, even though it was reported as stored. With
 * a busy writer, this happens about once in 10,000 opens.
 *
 * The opening process therefore asks all of the others to pause. They hold their {@link TransactionGate} until its
 * connection closes, a few milliseconds later. If two processes open concurrently, the one with the lower ID goes
 * first. The other then asks again, because new processes may have arrived. A process that doesn't respond is blocked
 * or suspended and can't start a transaction, so the opening process doesn't wait for it.
 *
 * Other programs that open the directory, such as `mdb_stat`, don't ask first, and can trigger the bug.
 *
 * Each process also reports its PID and PID namespace. LMDB distinguishes processes only by PID, so if two had the same
 * one, the second would block its event loop until the first closed the directory.
 */
export class OpenCoordinator {
  readonly #sockets: SocketDirectory
  readonly #id: string
  readonly #gate: TransactionGate
  /**
   * The responses to other processes that want to open the directory, deferred until this process has finished opening
   * it. Undefined unless this process is opening the directory.
   */
  #deferredGrants: (() => void)[] | undefined

  /** @param id the ID of this process's socket */
  constructor(sockets: SocketDirectory, id: string, gate: TransactionGate) {
    this.#sockets = sockets
    this.#id = id
    this.#gate = gate
  }

  /**
   * Calls `open` while no other process opens the directory or commits.
   *
   * @throws Rejects with a `TelepathineError` with code `ERR_QUEUE` if a process with the same PID in another PID
   *   namespace has the directory open.
   */
  async runExclusive<T>(open: () => T): Promise<T> {
    this.#deferredGrants = []
    try {
      for (;;) {
        const { holdCount } = this.#gate
        const asked = await this.#pauseAllCommits()
        try {
          // Start over unless all other processes are still paused. A new process may have asked to open the directory
          // in the meantime, or a paused process may have closed its connection and resumed its commits.
          const isExclusive = this.#gate.holdCount === holdCount && !this.#gate.isHeld
          if (isExclusive && asked.every(({ destroyed }) => !destroyed)) return open()
        } finally {
          for (const socket of asked) socket.destroy()
        }
        await this.#gate.waitForRelease()
      }
    } finally {
      const deferredGrants = this.#deferredGrants
      this.#deferredGrants = undefined
      for (const grant of deferredGrants) grant()
    }
  }

  /**
   * Responds to a process that asks to open the directory, and pauses this process's commits until that connection
   * closes.
   *
   * @param pid the other process's PID, if it reports one
   * @param namespace the PID namespace in which it has that PID
   */
  handleOpenRequest(id: string, socket: Socket, pid?: string, namespace?: string): void {
    if (isPidConflict(pid, namespace)) return void socket.end(`${pidConflictResponse}\n`)
    const closed = once(socket, 'close').catch(() => undefined)
    const wait = (): void => void socket.write('wait\n')
    const stopHeartbeat = every(refSystemTimers, heartbeatIntervalMs, wait)
    wait()
    const go = async (): Promise<void> => {
      const release = await this.#gate.hold()
      stopHeartbeat()
      if (!socket.destroyed) {
        socket.write('go\n')
        // The timer keeps this process alive, because a transaction may be waiting for the pause to end.
        await raceTimeout(refSystemTimers, maxCommitPauseMs, closed)
        socket.destroy()
      }
      release()
    }
    if (this.#deferredGrants !== undefined && this.#id < id) this.#deferredGrants.push(() => void go())
    else void go()
  }

  /**
   * Asks all other processes to pause their commits, and resolves to the connections. Each process resumes when its
   * connection closes.
   */
  async #pauseAllCommits(): Promise<Socket[]> {
    const others = (await this.#sockets.listIds()).filter((id) => id !== this.#id)
    let hasPidConflict = false
    const onPidConflict = (): void => void (hasPidConflict = true)
    const responses = await Promise.all(
      others.map((id) => this.#requestPause(this.#sockets.addressOf(id), onPidConflict)),
    )
    const asked = responses.flatMap((socket) => socket ?? [])
    if (!hasPidConflict) return asked
    for (const socket of asked) socket.destroy()
    throw new TelepathineError(
      'ERR_QUEUE',
      `a process in another pid namespace, also with id ${process.pid}, has it open; LMDB needs distinct ids: let ` +
        'containers that share a directory share a pid namespace (docker run --pid, shareProcessNamespace in ' +
        'Kubernetes)',
    )
  }

  /**
   * Asks one process to pause its commits. Resolves to the connection, or to undefined if the process is gone, doesn't
   * respond or rejects the request.
   */
  #requestPause(address: string, onPidConflict: () => void): Promise<Socket | undefined> {
    return new Promise((resolve) => {
      const socket = createConnection(address, () =>
        socket.write(`open ${this.#id} ${process.pid} ${ownPidNamespace}\n`),
      )
      const timer = setTimeout(() => socket.destroy(), responseTimeoutMs)
      readLines(socket, (line) => {
        timer.refresh()
        if (line === pidConflictResponse) onPidConflict()
        if (line !== 'go') return
        clearTimeout(timer)
        resolve(socket)
      })
      socket.on('close', () => {
        clearTimeout(timer)
        resolve(undefined)
      })
    })
  }
}

/** The PID namespace of this process, or an empty string on systems without namespaces. */
const ownPidNamespace = readPidNamespace()

function readPidNamespace(): string {
  try {
    return readlinkSync('/proc/self/ns/pid')
  } catch {
    return ''
  }
}

/** Whether another process has the same PID as this one in a different PID namespace. */
function isPidConflict(pid = '', namespace = ''): boolean {
  return pid === String(process.pid) && namespace !== '' && ownPidNamespace !== '' && namespace !== ownPidNamespace
}

/**
 * Blocks this process's transactions while other processes are opening the directory. Each such process takes one hold
 * on the gate, so the number of holds is bounded by the number of processes.
 */
export class TransactionGate {
  readonly #holds = new Set<Promise<void>>()
  #currentTransaction: Promise<unknown> | undefined
  #holdCount = 0

  /** How many times the gate has been held so far. */
  get holdCount(): number {
    return this.#holdCount
  }

  get isHeld(): boolean {
    return this.#holds.size > 0
  }

  /** Resolves when the current holds have been released. */
  async waitForRelease(): Promise<void> {
    for (const hold of this.#holds) await hold
  }

  /** Runs a transaction once the gate isn't held. Callers MUST run only one at a time. */
  async run<T>(act: () => Promise<T>): Promise<T> {
    while (this.isHeld) await this.waitForRelease()
    const transaction = act()
    this.#currentTransaction = transaction
    return transaction
  }

  /**
   * Closes the gate to new transactions, and waits for the current transaction to finish. Resolves to a function that
   * releases this hold on the gate.
   */
  async hold(): Promise<() => void> {
    const { promise: hold, resolve } = deferred()
    this.#holds.add(hold)
    this.#holdCount++
    await this.#currentTransaction?.catch(() => undefined)
    return () => {
      this.#holds.delete(hold)
      resolve()
    }
  }
}
