/** The token that identifies a job: random, or derived from its key. */
import { createHash, randomFillSync } from 'node:crypto'
import type { Random } from '../../common/pure/random.js'

/** The digits are in the order of their character codes, so that encoded times sort like the times. */
const digits = '-0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz'
const timeDigits = 8
/** Makes the first digit `0`, as commands would take a token that begins with `-` for an option. */
const timeOffset = 64 ** (timeDigits - 1)
/** 96 random bits in each token. */
const randomBytes = 12
/** Random bytes for many tokens, as each request to the system has its price. */
const pool = Buffer.alloc(randomBytes * 256)
let poolBytesLeft = 0
let lastMs = -1
let lastPrefix = ''

/**
 * Creates the token of a job: 24 letters, digits, `-` and `_`, which cannot be guessed.
 *
 * It begins with the time, so that tokens sort by age. Jobs enqueued together are then neighbours in a sorted store,
 * which changes a few pages at its end instead of one anywhere for each job.
 *
 * @param random of a simulation, in place of the system's
 */
export function newToken(nowMs: number, random?: Random): string {
  if (random !== undefined) {
    const bytes = Buffer.from(Array.from({ length: randomBytes }, () => random.below(256)))
    return timePrefix(nowMs) + bytes.toString('base64url')
  }
  if (poolBytesLeft === 0) poolBytesLeft = randomFillSync(pool).length
  poolBytesLeft -= randomBytes
  return timePrefix(nowMs) + pool.toString('base64url', poolBytesLeft, poolBytesLeft + randomBytes)
}

/** The token of a job with a key: the same for the same service and key. */
export function keyedToken(service: string, key: string): string {
  return createHash('sha256').update(`${service}\0${key}`).digest('base64url').slice(0, 24)
}

/** Hashes a service and an id of `dedupe`. The length prevents collisions between names that contain a NUL. */
export function dedupeId(service: string, id: string): string {
  return keyedToken(`${service.length} ${service}`, id)
}

function timePrefix(nowMs: number): string {
  if (nowMs === lastMs) return lastPrefix
  let [prefix, rest] = ['', timeOffset + Math.max(0, Math.floor(nowMs))]
  for (let at = 0; at < timeDigits; at++) {
    prefix = digits.charAt(rest % 64) + prefix
    rest = Math.floor(rest / 64)
  }
  lastMs = nowMs
  return (lastPrefix = prefix)
}
