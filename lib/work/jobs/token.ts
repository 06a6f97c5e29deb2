/** Creates job tokens, which are either random or derived from the job's key. */
import { createHash, randomFillSync } from 'node:crypto'
import type { Random } from '../../common/pure/random.js'

/** The digits are in ASCII order, so that encoded timestamps sort chronologically. */
const digits = '-0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz'
const timeDigits = 8
/**
 * Added to a token's timestamp to make its first digit `0` instead of `-`. The CLI would mistake a token that starts
 * with `-` for an option.
 */
const timeOffset = 64 ** (timeDigits - 1)
/** Each token contains 96 random bits. */
const randomBytes = 12
/** A pool of random bytes that lasts for many tokens, because each `randomFillSync` call has a fixed overhead. */
const randomPool = Buffer.alloc(randomBytes * 256)
let poolBytesLeft = 0
let lastPrefixTimeMs = -1
let lastPrefix = ''

/**
 * Creates an unguessable job token of 24 characters: letters, digits, `-` and `_`.
 *
 * The token starts with a timestamp, so tokens sort by age. Jobs that are enqueued together are then adjacent in a
 * sorted store, which only has to write a few pages at the end instead of a random page for each job.
 *
 * @param random a simulation's random number generator, to use instead of the system's
 */
export function newToken(nowMs: number, random?: Random): string {
  if (random !== undefined) {
    const bytes = Buffer.from(Array.from({ length: randomBytes }, () => random.below(256)))
    return timePrefix(nowMs) + bytes.toString('base64url')
  }
  if (poolBytesLeft === 0) poolBytesLeft = randomFillSync(randomPool).length
  poolBytesLeft -= randomBytes
  return timePrefix(nowMs) + randomPool.toString('base64url', poolBytesLeft, poolBytesLeft + randomBytes)
}

/** Returns the token for a job with an idempotency key. The same job name and key always produce the same token. */
export function keyedToken(service: string, key: string): string {
  return createHash('sha256').update(`${service}\0${key}`).digest('base64url').slice(0, 24)
}

/**
 * Hashes a job name and a `dedupe` ID. The length prefix prevents collisions between names that contain a NUL
 * character.
 */
export function dedupeId(service: string, id: string): string {
  return keyedToken(`${service.length} ${service}`, id)
}

/** Hashes a job name and a `group`. Engines keep groups apart from `dedupe` IDs, so both can use the same hash. */
export const groupId = dedupeId

function timePrefix(nowMs: number): string {
  if (nowMs === lastPrefixTimeMs) return lastPrefix
  let [prefix, rest] = ['', timeOffset + Math.max(0, Math.floor(nowMs))]
  for (let at = 0; at < timeDigits; at++) {
    prefix = digits.charAt(rest % 64) + prefix
    rest = Math.floor(rest / 64)
  }
  lastPrefixTimeMs = nowMs
  return (lastPrefix = prefix)
}
