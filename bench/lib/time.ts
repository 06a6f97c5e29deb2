/**
 * Returns the machine's monotonic time in milliseconds. All processes on a machine share its origin, so their
 * timestamps are comparable.
 */
export const now = (): number => Number(process.hrtime.bigint()) / 1e6

/**
 * Returns the CPU time that this process has used so far. Unlike elapsed time, it barely depends on background load.
 */
export function cpuMs(): number {
  const { user, system } = process.cpuUsage()
  return (user + system) / 1_000
}

/** The duration of an operation, as elapsed time and as this process's CPU time. */
export type Elapsed = {
  ms: number
  cpuMs: number
}

/** Starts a measurement, and returns a function that reads the duration so far. */
export function stopwatch(): () => Elapsed {
  const startedAt = { ms: now(), cpuMs: cpuMs() }
  return () => ({ ms: now() - startedAt.ms, cpuMs: cpuMs() - startedAt.cpuMs })
}

export const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))

/**
 * Calls `send`, waits `quietMs`, and resolves with the time just before the call. The wait keeps the child process from
 * responding immediately. That would wake its parent, and so delay any system that sends its messages at the end of the
 * event loop iteration.
 */
export async function sendThenSleep(send: () => void, quietMs: number): Promise<number> {
  const quiet = sleep(quietMs)
  const startedAt = now()
  send()
  await quiet
  return startedAt
}

/** Polls `condition` until it returns true. Throws after `timeoutMs`. */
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
