/** The demo's workload: peers count prime numbers, with one call per block of numbers. */
import type { Telepathine } from '../../index.js'
import { Dispatcher } from '../../work/index.js'
import type { CountResult } from './report.js'

/** Number of calls in flight at a time. */
const concurrency = 8

interface PrimeServices {
  services: { primes(block: { from: number; to: number }): { primes: number; worker: string; attempt: number } }
}

/** Counts primes on one peer, either as a worker or as the caller. */
export class PrimeCounter {
  readonly #peer: Telepathine<PrimeServices>
  readonly #work: Dispatcher<PrimeServices>
  #hangTrigger: { calls: number; readonly onHeld: () => void } | undefined

  constructor(peer: Telepathine) {
    this.#peer = peer
    this.#work = new Dispatcher(this.#peer)
  }

  /** Starts serving the `primes` service on this peer. */
  serve(): void {
    this.#work.serve('primes', async ({ from, to }, { attempt }) => {
      if (this.#hangTrigger !== undefined && this.#hangTrigger.calls-- <= 0) {
        this.#hangTrigger.onHeld()
        await new Promise(() => undefined)
      }
      let primes = 0
      for (let n = from; n < to; n++) if (isPrime(n)) primes++
      return { primes, worker: this.#peer.name, attempt }
    })
  }

  /**
   * Handles `calls` more calls and then lets all later ones hang, so that killing the process is sure to interrupt a
   * call.
   */
  hangAfter(calls: number, onHeld: () => void): void {
    this.#hangTrigger = { calls, onHeld }
  }

  /**
   * Waits until `workers` peers provide the service, then counts the primes less than `below`. Rejects if a call fails.
   */
  async count(below: number, calls: number, workers: number): Promise<CountResult> {
    await this.#work.waitFor('primes', { count: workers })
    const tally: CountResult = { primes: 0, retried: 0, answers: {} }
    const size = Math.ceil(below / calls)
    let next = 0
    const runCalls = async (): Promise<void> => {
      while (next < below) {
        const block = { from: next, to: Math.min(below, next + size) }
        next = block.to
        const result = await this.#work.request('primes', block, { select: 'round-robin', idempotent: true })
        tally.primes += result.primes
        tally.answers[result.worker] = (tally.answers[result.worker] ?? 0) + 1
        if (result.attempt > 1) tally.retried++
      }
    }
    await Promise.all(Array.from({ length: concurrency }, runCalls))
    return tally
  }
}

function isPrime(n: number): boolean {
  for (let divisor = 2; divisor * divisor <= n; divisor++) if (n % divisor === 0) return false
  return n > 1
}
