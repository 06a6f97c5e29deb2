/** Shared by the engines that talk to a server. */
import { type Clock, systemClock } from '../common/time/clock.js'
import type { OutcomeListener } from './engine.js'
import { afterAlive } from './timers.js'

/** Resolves when a promise settles either way, at the latest after `ms`. */
export async function settled(promise: Promise<unknown>, ms: number, clock: Clock = systemClock): Promise<void> {
  await within(
    promise.catch(() => undefined),
    ms,
    clock,
  )
}

/** Resolves like the promise; to undefined if that takes longer than `ms`. */
export async function within<T>(promise: Promise<T>, ms: number, clock: Clock = systemClock): Promise<T | undefined> {
  let cancelTimer = (): void => undefined
  const timeout = new Promise<undefined>((resolve) => (cancelTimer = afterAlive(clock, ms, () => resolve(undefined))))
  try {
    return await Promise.race([promise, timeout])
  } finally {
    cancelTimer()
  }
}

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error)
}

/**
 * Passes an outcome that exists already to the listener of a watch. The watch must have begun before the outcome was
 * looked up: otherwise an outcome between the two would be missed.
 *
 * @param end ends the watch; called if the lookup fails
 * @returns `end`
 */
export async function startWatch(
  end: () => void,
  lookup: Promise<Uint8Array | undefined>,
  listener: OutcomeListener,
): Promise<() => void> {
  try {
    const outcome = await lookup
    if (outcome !== undefined) listener(outcome)
  } catch (error) {
    end()
    throw error
  }
  return end
}

/** The body of a dead letter: the length of the outcome in 4 bytes, the outcome, the job. */
export function encodeDeadLetter(outcome: Uint8Array, job: Uint8Array): Uint8Array {
  const head = Buffer.alloc(4)
  head.writeUInt32BE(outcome.length)
  return Buffer.concat([head, outcome, job])
}

/** Undefined if the bytes are no dead letter. */
export function decodeDeadLetter(
  bytes: Uint8Array,
): { readonly outcome: Uint8Array; readonly job: Uint8Array } | undefined {
  if (bytes.length < 4) return undefined
  const end = 4 + Buffer.from(bytes.buffer, bytes.byteOffset, 4).readUInt32BE()
  return end > bytes.length ? undefined : { outcome: bytes.subarray(4, end), job: bytes.subarray(end) }
}
