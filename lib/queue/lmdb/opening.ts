import { once } from 'node:events'
import { readlinkSync } from 'node:fs'
import { createConnection, type Socket } from 'node:net'
import { aliveTimers, every } from '../../common/async/timers.js'
import { deferred, within } from '../../common/async/wait.js'
import { TelepathineError } from '../../common/errors.js'
import { readLines } from './lines.js'
import type { SocketFolder } from './socket-folder.js'

/** A process that opens the folder stops waiting for another one that has been silent for this long. */
const answerMs = 2_000
/** Interval at which a process that is still committing answers `wait`. */
const waitMs = 500
/** The others resume commits after this time, even if the opening process has not closed its connection. */
const openMs = 5_000
/** Refuses a process that LMDB would take for this one. */
const twinLine = 'twin'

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
export class Opening {
  readonly #sockets: SocketFolder
  readonly #id: string
  readonly #gate: Gate
  /** Answers to processes that open after this one; undefined while this process does not open the folder. */
  #later: (() => void)[] | undefined

  /** @param id the id of this process's socket */
  constructor(sockets: SocketFolder, id: string, gate: Gate) {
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
  async alone<T>(open: () => T): Promise<T> {
    this.#later = []
    try {
      for (;;) {
        const { count } = this.#gate
        const asked = await this.#askAll()
        try {
          // a process that came meanwhile was not asked, and one that closed its connection may commit again
          const isAlone = this.#gate.count === count && !this.#gate.isHeld
          if (isAlone && asked.every(({ destroyed }) => !destroyed)) return open()
        } finally {
          for (const socket of asked) socket.destroy()
        }
        await this.#gate.clear()
      }
    } finally {
      const later = this.#later
      this.#later = undefined
      for (const answer of later) answer()
    }
  }

  /**
   * Answers a process that asks to open the folder. Holds the gate from the answer until the connection ends.
   *
   * @param pid the other's process id, if it reports one
   * @param namespace the pid namespace in which it has that id
   */
  let(id: string, socket: Socket, pid?: string, namespace?: string): void {
    if (isTwin(pid, namespace)) return void socket.end(`${twinLine}\n`)
    const closed = once(socket, 'close').catch(() => undefined)
    const wait = (): void => void socket.write('wait\n')
    const stopBeat = every(aliveTimers, waitMs, wait)
    wait()
    const go = async (): Promise<void> => {
      const release = await this.#gate.hold()
      stopBeat()
      if (!socket.destroyed) {
        socket.write('go\n')
        // keeps the process alive meanwhile: a transaction may be waiting at the gate
        await within(aliveTimers, openMs, closed)
        socket.destroy()
      }
      release()
    }
    if (this.#later !== undefined && this.#id < id) this.#later.push(() => void go())
    else void go()
  }

  /** Asks all other processes not to commit. Returns the connections; a process may commit again when its own ends. */
  async #askAll(): Promise<Socket[]> {
    const others = (await this.#sockets.all()).filter((id) => id !== this.#id)
    let isRefused = false
    const refused = (): void => void (isRefused = true)
    const answers = await Promise.all(others.map((id) => this.#ask(this.#sockets.addressOf(id), refused)))
    const asked = answers.flatMap((socket) => socket ?? [])
    if (!isRefused) return asked
    for (const socket of asked) socket.destroy()
    throw new TelepathineError(
      'ERR_QUEUE',
      `a process in another pid namespace, also with id ${process.pid}, has it open; LMDB needs distinct ids: let ` +
        'containers that share a directory share a pid namespace (docker run --pid, shareProcessNamespace in ' +
        'Kubernetes)',
    )
  }

  /** Undefined if the other process is gone, silent or refuses. */
  #ask(address: string, refused: () => void): Promise<Socket | undefined> {
    return new Promise((resolve) => {
      const socket = createConnection(address, () => socket.write(`open ${this.#id} ${process.pid} ${ownNamespace}\n`))
      const timer = setTimeout(() => socket.destroy(), answerMs)
      readLines(socket, (line) => {
        timer.refresh()
        if (line === twinLine) refused()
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
function isTwin(pid = '', namespace = ''): boolean {
  return pid === String(process.pid) && namespace !== '' && ownNamespace !== '' && namespace !== ownNamespace
}

/** Blocks transactions while other processes hold it. Bounded by the number of processes. */
export class Gate {
  readonly #holds = new Set<Promise<void>>()
  #passing: Promise<unknown> | undefined
  #count = 0

  /** How often the gate has been held so far. */
  get count(): number {
    return this.#count
  }

  get isHeld(): boolean {
    return this.#holds.size > 0
  }

  /** Resolves when the present holds have ended. */
  async clear(): Promise<void> {
    for (const hold of this.#holds) await hold
  }

  /** Runs a transaction once the gate is not held. Callers MUST run one at a time. */
  async pass<T>(act: () => Promise<T>): Promise<T> {
    while (this.isHeld) await this.clear()
    const passing = act()
    this.#passing = passing
    return passing
  }

  /** Blocks new transactions. Resolves when the current one has ended, to a function that releases the gate. */
  async hold(): Promise<() => void> {
    const { promise: hold, resolve } = deferred()
    this.#holds.add(hold)
    this.#count++
    await this.#passing?.catch(() => undefined)
    return () => {
      this.#holds.delete(hold)
      resolve()
    }
  }
}
