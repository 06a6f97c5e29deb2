import { randomBytes } from 'node:crypto'
import { seededRandom, type Random } from '../common/pure/random.js'

/** A random generator with a seed of 48 bits from the system. */
export function systemRandom(): Random {
  return seededRandom(randomBytes(6).readUIntBE(0, 6))
}
