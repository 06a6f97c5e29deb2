import { now, sleep } from './time.js'

/** Makes the benchmark's `n`th call. The result is ignored. */
export type MakeCall = (n: number) => Promise<unknown>

/** The result of a load run: throughput, sorted latencies in milliseconds, and failure counts by error code. */
export interface LoadResult {
  perSecond: number
  latencies: number[]
  failures: Record<string, number>
}

/**
 * Makes calls as fast as possible for `ms`, with `inflight` at a time. Latencies are only recorded at a concurrency of
 * 1.
 */
export async function callAtMaxRate(call: MakeCall, inflight: number, ms: number): Promise<LoadResult> {
  const latencies: number[] = []
  const failures: Record<string, number> = {}
  let count = 0
  const startedAt = now()
  const end = performance.now() + ms
  await Promise.all(
    Array.from({ length: inflight }, async () => {
      for (let at = performance.now(); at < end;) {
        // Use try/catch, because `.catch` would add the cost of a promise to each call.
        try {
          await call(count++)
        } catch (error) {
          countFailure(failures, error)
        }
        const done = performance.now()
        if (inflight === 1) latencies.push(done - at)
        at = done
      }
    }),
  )
  return { perSecond: (count / (now() - startedAt)) * 1_000, latencies: latencies.sort((a, b) => a - b), failures }
}

/**
 * Makes calls at a fixed rate, even if earlier ones are still pending, so that the latencies include all queueing
 * delay.
 */
export async function callAtFixedRate(call: MakeCall, perSecond: number, seconds: number): Promise<LoadResult> {
  const latencies: number[] = []
  const failures: Record<string, number> = {}
  const waiting: Promise<unknown>[] = []
  const startedAt = now()
  for (let n = 0; n < perSecond * seconds;) {
    const due = Math.min(perSecond * seconds, Math.floor(((now() - startedAt) / 1_000) * perSecond))
    for (; n < due; n++) {
      const at = startedAt + (n / perSecond) * 1_000
      waiting.push(
        call(n).then(
          () => latencies.push(now() - at),
          (error) => countFailure(failures, error),
        ),
      )
    }
    await sleep(1)
  }
  await Promise.all(waiting)
  return { perSecond, latencies: latencies.sort((a, b) => a - b), failures }
}

/** Returns the quantile at `fraction` (0 to 1) of sorted values. */
export const quantile = (sorted: readonly number[], fraction: number): number =>
  sorted[Math.min(sorted.length - 1, Math.floor(sorted.length * fraction))] ?? NaN

function countFailure(failures: Record<string, number>, error: unknown): void {
  const code = String((error as { code?: unknown }).code ?? error)
  failures[code] = (failures[code] ?? 0) + 1
}

/** Echoes a value `count` times, one call at a time. Throws if it comes back changed. */
export async function echoRepeatedly(
  echo: (text: string) => Promise<unknown>,
  text: string,
  count: number,
): Promise<void> {
  for (let i = 1; i < count; i++) await echo(text)
  if ((await echo(text)) !== text) throw new Error('the text came back changed')
}
