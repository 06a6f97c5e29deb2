import type { Clock } from '../../common/time/clock.js'

/** Most schedules that are handled at a time. They share their writes to disk. */
const batchMax = 250

/** Handles schedules in batches, with a turn of the event loop between them. */
export async function inBatches<T, R>(clock: Clock, items: readonly T[], act: (item: T) => Promise<R>): Promise<R[]> {
  const results: R[] = []
  for (let at = 0; at < items.length; at += batchMax) {
    // a folder answers reads without a turn of the event loop
    if (at > 0) await new Promise<void>((resolve) => void clock.soon(resolve))
    results.push(...(await Promise.all(items.slice(at, at + batchMax).map(act))))
  }
  return results
}
