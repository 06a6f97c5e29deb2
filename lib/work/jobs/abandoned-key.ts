/** A duplicate job is dropped because the earlier job does its work. This file detects when that job never will. */
import type { EarlierJob } from '../../queue/engine.js'
import { decodeJob, decodeOutcome } from './job.js'

/**
 * Returns why a job will never run, or undefined if it has succeeded, is running or can still run. A dead letter can
 * still run, because it can be retried.
 */
export function getAbandonReason({ state, bytes, outcome, dueAt = 0 }: EarlierJob, now: number): string | undefined {
  if (state === 'waiting' || state === 'delayed') {
    // A job gets no outcome for its expiry until a worker claims it.
    const expiresAt = (bytes && decodeJob(bytes)?.expiresAt) ?? Infinity
    return expiresAt <= Math.max(now, dueAt) ? 'the job expired before it started' : undefined
  }
  const failure = state === 'finished' && outcome !== undefined ? decodeOutcome(outcome) : undefined
  if (failure?.isDone !== false) return undefined
  // With any other code, the handler succeeded but its result couldn't be stored.
  return failure.code === 'ERR_ABORTED' || failure.code === 'ERR_TIMEOUT' ? failure.message : undefined
}
