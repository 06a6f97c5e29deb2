/**
 * Milliseconds of the machine's monotonic clock. All processes of a machine share its origin, so times of different
 * processes can be compared.
 */
export const now = (): number => Number(process.hrtime.bigint()) / 1e6

/** CPU time of this process so far. Unlike elapsed time, it hardly depends on other load. */
export function cpuMs(): number {
  const { user, system } = process.cpuUsage()
  return (user + system) / 1_000
}

/** Duration of an operation: elapsed time, and CPU time of this process. */
export type Elapsed = {
  ms: number
  cpuMs: number
}

/** Starts a measurement. The returned function returns the duration so far. */
export function stopwatch(): () => Elapsed {
  const startedAt = { ms: now(), cpuMs: cpuMs() }
  return () => ({ ms: now() - startedAt.ms, cpuMs: cpuMs() - startedAt.cpuMs })
}

export const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))

/**
 * Calls `send`, and resolves to the time before it, but `quietMs` later. A child's immediate answer would wake its
 * parent, and delay a side that sends at the end of the turn.
 */
export async function sendAndStayQuiet(send: () => void, quietMs: number): Promise<number> {
  const quiet = sleep(quietMs)
  const startedAt = now()
  send()
  await quiet
  return startedAt
}

/** Calls `ask` repeatedly until it returns true. Throws after `timeoutMs`. */
export async function until(
  what: string,
  condition: () => boolean | Promise<boolean>,
  timeoutMs: number,
  pollIntervalMs = 20,
): Promise<void> {
  const deadline = now() + timeoutMs
  while (!(await condition())) {
    if (now() > deadline) throw new Error(`${what}: not within ${timeoutMs} ms`)
    await sleep(pollIntervalMs)
  }
}
