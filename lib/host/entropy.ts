import { randomBytes } from 'node:crypto'
import { seededRandom, type Random } from '../common/pure/random.js'

/** Creates a random number generator seeded with 48 bits of system entropy. */
export function systemRandom(): Random {
  return seededRandom(randomBytes(6).readUIntBE(0, 6))
}
