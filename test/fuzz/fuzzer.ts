import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { seededRandom, type Random } from '../../lib/common/pure/random.js'
import type { Block, BlockCoverage, Ran } from './coverage.js'
import { mutate } from './mutate.js'
import type { Target } from './targets.js'

/** Number of inputs between two coverage checks. */
const batch = 256
/** The fuzz target is recreated after this many inputs, because inputs can change its state. */
const lifeInputs = 20_000
const maxPool = 2_000

/** A failure of a fuzz target, with the input that caused it. */
export class Crash extends Error {
  readonly input: Uint8Array

  constructor(input: Uint8Array, cause: unknown) {
    super(`${(cause as Error).message}: ${Buffer.from(input).toString('base64')}`, { cause })
    this.input = input
  }
}

/**
 * Reads a target's saved inputs, which once reached new code or caused a failure. The file has one base64 input per
 * line.
 */
export function corpusOf(name: string): Uint8Array[] {
  const lines = readFileSync(join(import.meta.dirname, 'corpus', `${name}.txt`), 'utf8').split('\n')
  return lines.filter((line) => line !== '').map((line) => Buffer.from(line, 'base64'))
}

/** Feeds a target with mutations of its seeds and corpus. Inputs that reach new code are kept for more mutation. */
export class Fuzzer {
  inputs = 0
  /** Inputs that reached new code. */
  readonly found: Uint8Array[] = []
  readonly #target: Target
  readonly #random: Random
  readonly #pool: Uint8Array[]
  /** Blocks of code that have run. */
  readonly #blocks = new Set<string>()
  #feed: (bytes: Uint8Array) => void

  constructor(target: Target, corpus: readonly Uint8Array[], seed: number) {
    this.#target = target
    this.#random = seededRandom(seed)
    this.#pool = [...target.seeds, ...corpus]
    this.#feed = target.make()
  }

  /** The number of code blocks reached so far. */
  get blocks(): number {
    return this.#blocks.size
  }

  /** Runs all known inputs without mutating them. */
  replay(coverage?: BlockCoverage): void {
    for (const input of this.#pool) this.#try(input)
    if (coverage !== undefined) this.#freshOf(coverage.take())
  }

  /** Runs one batch of mutated inputs. */
  run(coverage?: BlockCoverage): void {
    const inputs = Array.from({ length: batch }, () => mutate(this.#pick(), this.#pick(), this.#random))
    for (const input of inputs) this.#try(input)
    if (coverage === undefined) return
    const fresh = this.#freshOf(coverage.take())
    // Rerun the inputs one at a time, to find out which of them reached the new code.
    for (const input of fresh.size > 0 ? inputs : []) {
      this.#try(input)
      const ran = coverage.take()
      const was = fresh.size
      for (const [key, block] of fresh) if (ran.has(block)) fresh.delete(key)
      if (fresh.size < was) this.#keep(input)
      if (fresh.size === 0) break
    }
  }

  /** Records the blocks that ran, and returns those that ran for the first time. */
  #freshOf(ran: Ran): Map<string, Block> {
    const fresh = new Map<string, Block>()
    for (const block of ran.blocks()) {
      const key = `${block.url} ${block.startOffset} ${block.endOffset}`
      if (this.#blocks.has(key)) continue
      this.#blocks.add(key)
      fresh.set(key, block)
    }
    return fresh
  }

  #keep(input: Uint8Array): void {
    this.found.push(input)
    if (this.#pool.length < maxPool) this.#pool.push(input)
  }

  #pick(): Uint8Array {
    return this.#pool[this.#random.below(this.#pool.length)]!
  }

  #try(input: Uint8Array): void {
    if (++this.inputs % lifeInputs === 0) this.#feed = this.#target.make()
    try {
      this.#feed(input)
    } catch (error) {
      throw new Crash(input, error)
    }
  }
}
