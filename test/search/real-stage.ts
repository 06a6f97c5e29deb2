import { fork, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { createServer, type AddressInfo } from 'node:net'
import { extname } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Fact } from './facts.js'
import type { OperatorCommand, ProcessSetup } from './program.js'
import type { Stage } from './stage.js'

/** The first message that is sent to a child process. All later messages are commands. */
export interface LaunchMessage {
  readonly setup: ProcessSetup
  readonly address: string
  readonly port: number
}

const pollIntervalMs = 5

/** Returns the time in milliseconds, on a clock that all processes on this computer share. */
export function sharedTime(): number {
  return Number(process.hrtime.bigint() / 1_000n) / 1_000
}

/** Returns a port that was free a moment ago. */
export async function freePort(): Promise<number> {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address() as AddressInfo
  await once(server.close(), 'close')
  return port
}

/** Runs peers as processes with real sockets. Each machine has its own loopback address, which requires Linux. */
export class RealStage implements Stage {
  readonly hasExactTiming = false
  readonly hasOtherRelease = false
  readonly #port: number
  readonly #record: (fact: Fact) => void
  readonly #children = new Map<number, ChildProcess>()
  /**
   * For each machine, a promise that resolves once its latest process has exited and all of that process's reports have
   * arrived.
   */
  readonly #exits = new Map<number, Promise<unknown>>()
  readonly #stalledUntil = new Map<ChildProcess, number>()

  constructor(port: number, record: (fact: Fact) => void) {
    this.#port = port
    this.#record = record
  }

  now(): number {
    return sharedTime()
  }

  async wait(ms: number, isDone = (): boolean => false): Promise<void> {
    for (const until = this.now() + ms; this.now() < until && !isDone();) {
      await sleep(Math.min(pollIntervalMs, until - this.now()))
      for (const [child, at] of this.#stalledUntil) {
        if (at <= this.now() && this.#stalledUntil.delete(child)) child.kill('SIGCONT')
      }
    }
  }

  addressOf(machine: number): string {
    return `${hostOf(machine)}:${this.#port}`
  }

  /**
   * Returns the machines' addresses for use as seeds, because real processes have no DNS server that could resolve a
   * shared hostname.
   */
  setDNSRecords(machines: readonly number[]): readonly string[] {
    return machines.map((machine) => this.addressOf(machine))
  }

  async launch(machine: number, setup: ProcessSetup): Promise<void> {
    await this.#exits.get(machine)
    const file = new URL(`./real-process${extname(import.meta.url)}`, import.meta.url)
    const child = fork(file, { serialization: 'advanced' })
    this.#children.set(machine, child)
    this.#exits.set(machine, once(child, 'close'))
    child.on('exit', (code, signal) => {
      const message = `process ${setup.number} ended with ${code ?? signal}`
      if (signal !== 'SIGKILL') this.#record({ at: this.now(), by: 0, is: 'broke', how: 'crash', message })
    })
    await once(child, 'message')
    child.on('message', (fact: Fact) => this.#record(fact))
    child.send({ setup, address: hostOf(machine), port: this.#port } satisfies LaunchMessage)
  }

  send(machine: number, order: OperatorCommand): void {
    // Ignore send errors, because a crashed process is reported when it exits.
    this.#children.get(machine)?.send(order, () => {})
  }

  kill(machine: number): void {
    this.#children.get(machine)?.kill('SIGKILL')
    this.#children.delete(machine)
  }

  stall(machine: number, ms: number): void {
    const child = this.#children.get(machine)
    if (child === undefined) return
    child.kill('SIGSTOP')
    this.#stalledUntil.set(child, Math.max(this.#stalledUntil.get(child) ?? 0, this.now() + ms))
  }

  /** Does nothing, because plans for real processes contain no network faults. */
  applyNetworkStep(): void {}

  async close(): Promise<void> {
    for (const machine of this.#children.keys()) this.kill(machine)
    await Promise.all(this.#exits.values())
  }
}

function hostOf(machine: number): string {
  return `127.0.${1 + (machine >> 7)}.${1 + (machine & 127)}`
}
