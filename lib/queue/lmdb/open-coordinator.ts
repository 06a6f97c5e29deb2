import { once } from 'node:events'
import { readlinkSync } from 'node:fs'
import { createConnection, type Socket } from 'node:net'
import { refSystemTimers, every } from '../../common/async/timers.js'
import { deferred, raceTimeout } from '../../common/async/wait.js'
import { TelepathineError } from '../../common/errors.js'
import { readLines } from './lines.js'
import type { SocketDirectory } from './socket-directory.js'

/** A process that opens the folder stops waiting for another one that has been silent for this long. */
const responseTimeoutMs = 2_000
/** Interval at which a process that is still committing answers `wait`. */
const waitHeartbeatMs = 500
/** The others resume commits after this time, even if the opening process has not closed its connection. */
const maxCommitPauseMs = 5_000
/** Refuses a process that LMDB would take for this one. */
const pidConflictLine = 'twin'

/**
 * Prevents commits while a process opens the folder.
 *
 * LMDB has a bug, ITS#9496: fixed in LMDB, but in no release of lmdb-js so far. A process that opens the folder reads
 * the number of the last transaction, and writes it back a moment later. If another process commits in between, the
 * next transaction overwrites that commit, although it was reported as stored. This takes some 10,000 openings beside
 * a busy writer.
 *
 * The opening process therefore asks all others, which hold their {@link Gate} until its connection ends, a few
 * milliseconds later. If two open at once, the lower id goes first. The one that waited then asks again, as new
 * processes may have come. A process that does not answer is blocked or stopped, and cannot begin a transaction, so
 * the opening process does not wait for it.
 *
 * Other programs that open the folder, such as `mdb_stat`, do not ask, and may cause the fault.
 *
 * Each process also reports its process id and pid namespace. LMDB distinguishes processes by their ids alone: of two
 * with the same id, the second would block its event loop until the first closes the folder.
 */
export class OpenCoordinator {
  readonly #sockets: SocketDirectory
  readonly #id: string
  readonly #gate: TransactionGate
  /** Answers to processes that open after this one; undefined while this process does not open the folder. */
  #deferredGrants: (() => void)[] | undefined

  /** @param id the id of this process's socket */
  constructor(sockets: SocketDirectory, id: string, gate: TransactionGate) {
    this.#sockets = sockets
    this.#id = id
    this.#gate = gate
  }

  /**
   * Calls `open` while no other process opens the folder or commits.
   *
   * @throws TelepathineError `ERR_QUEUE` by rejection if a process with the same id, in another pid namespace, has the
   * folder open
   */
  async runExclusive<T>(open: () => T): Promise<T> {
    this.#deferredGrants = []
    try {
      for (;;) {
        const { holdCount } = this.#gate
        const asked = await this.#pauseAllCommits()
        try {
          // a process that came meanwhile was not asked, and one that closed its connection may commit again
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
   * Answers a process that asks to open the folder. Holds the gate from the answer until the connection ends.
   *
   * @param pid the other's process id, if it reports one
   * @param namespace the pid namespace in which it has that id
   */
  handleOpenRequest(id: string, socket: Socket, pid?: string, namespace?: string): void {
    if (isPidConflict(pid, namespace)) return void socket.end(`${pidConflictLine}\n`)
    const closed = once(socket, 'close').catch(() => undefined)
    const wait = (): void => void socket.write('wait\n')
    const stopHeartbeat = every(refSystemTimers, waitHeartbeatMs, wait)
    wait()
    const go = async (): Promise<void> => {
      const release = await this.#gate.hold()
      stopHeartbeat()
      if (!socket.destroyed) {
        socket.write('go\n')
        // keeps the process alive meanwhile: a transaction may be waiting at the gate
        await raceTimeout(refSystemTimers, maxCommitPauseMs, closed)
        socket.destroy()
      }
      release()
    }
    if (this.#deferredGrants !== undefined && this.#id < id) this.#deferredGrants.push(() => void go())
    else void go()
  }

  /** Asks all other processes not to commit. Returns the connections; a process may commit again when its own ends. */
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

  /** Undefined if the other process is gone, silent or refuses. */
  #requestPause(address: string, onPidConflict: () => void): Promise<Socket | undefined> {
    return new Promise((resolve) => {
      const socket = createConnection(address, () => socket.write(`open ${this.#id} ${process.pid} ${ownNamespace}\n`))
      const timer = setTimeout(() => socket.destroy(), responseTimeoutMs)
      readLines(socket, (line) => {
        timer.refresh()
        if (line === pidConflictLine) onPidConflict()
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

/** The pid namespace of this process; empty on systems without them. */
const ownNamespace = readNamespace()

function readNamespace(): string {
  try {
    return readlinkSync('/proc/self/ns/pid')
  } catch {
    return ''
  }
}

/** Whether another process has the same process id as this one, in another pid namespace. */
function isPidConflict(pid = '', namespace = ''): boolean {
  return pid === String(process.pid) && namespace !== '' && ownNamespace !== '' && namespace !== ownNamespace
}

/** Blocks transactions while other processes hold it. Bounded by the number of processes. */
export class TransactionGate {
  readonly #holds = new Set<Promise<void>>()
  #currentTransaction: Promise<unknown> | undefined
  #holdCount = 0

  /** How often the gate has been held so far. */
  get holdCount(): number {
    return this.#holdCount
  }

  get isHeld(): boolean {
    return this.#holds.size > 0
  }

  /** Resolves when the present holds have ended. */
  async waitForRelease(): Promise<void> {
    for (const hold of this.#holds) await hold
  }

  /** Runs a transaction once the gate is not held. Callers MUST run one at a time. */
  async run<T>(act: () => Promise<T>): Promise<T> {
    while (this.isHeld) await this.waitForRelease()
    const transaction = act()
    this.#currentTransaction = transaction
    return transaction
  }

  /** Blocks new transactions. Resolves when the current one has ended, to a function that releases the gate. */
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
