/**
 * A source of random numbers. The protocol uses it instead of `Math.random` so that runs are reproducible. Not suitable
 * for cryptography.
 */
export interface Random {
  /** Returns a random integer from 0 to `n` - 1, inclusive. `n` must be from 1 to 2^32. */
  below(n: number): number
  /** Returns a random number from 0 (inclusive) to 1 (exclusive). */
  unit(): number
  /** Creates an independent generator. Drawing numbers from either one doesn't affect the other's sequence. */
  fork(label: string): Random
}

/** Returns true with the given probability, from 0 to 1. */
export function randomChance(random: Random, chance: number): boolean {
  return chance > 0 && random.unit() < chance
}

/** Returns a random item, or undefined if there are none. */
export function pick<T>(random: Random, items: readonly T[]): T | undefined {
  return items.length === 0 ? undefined : items[random.below(items.length)]
}

/** Shuffles the items in place (Fisher-Yates) and returns them. */
export function shuffle<T>(random: Pick<Random, 'below'>, items: T[]): T[] {
  for (let i = items.length - 1; i > 0; i--) {
    const j = random.below(i + 1)
    const held = items[i] as T
    items[i] = items[j] as T
    items[j] = held
  }
  return items
}

/**
 * Creates a deterministic generator, `sfc32` (Chris Doty-Humphrey, PractRand), from a random seed, which is an integer
 * of up to 53 bits. The same random seed gives the same sequence on every machine.
 */
export function seededRandom(seed: number): Random {
  return sfc32(seed >>> 0, Math.floor(seed / 0x1_0000_0000) >>> 0, 0x9e3779b9, 1)
}

function sfc32(a: number, b: number, c: number, counter: number): Random {
  const next = (): number => {
    const t = (a + b + counter) | 0
    counter = (counter + 1) | 0
    a = b ^ (b >>> 9)
    b = (c + (c << 3)) | 0
    c = (c << 21) | (c >>> 11)
    c = (c + t) | 0
    return t >>> 0
  }
  for (let i = 0; i < 12; i++) next()
  return {
    below: (n) => Math.floor((next() / 0x1_0000_0000) * n),
    unit: () => next() / 0x1_0000_0000,
    fork(label) {
      let h = 0x811c9dc5
      for (let i = 0; i < label.length; i++) h = Math.imul(h ^ label.charCodeAt(i), 0x01000193)
      return sfc32(next(), h >>> 0, next(), 1)
    },
  }
}
