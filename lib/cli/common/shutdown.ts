/** Signals for a process that runs until it is stopped. */
export interface Shutdown {
  /** Aborts at the first SIGINT or SIGTERM: the process should finish its tasks and end. */
  readonly requested: AbortSignal
  /** Aborts at the second: the process should end without finishing its tasks. */
  readonly forced: AbortSignal
}

/** Listens for SIGINT and SIGTERM. The third signal ends the process at once. */
export function listenForSignals(): Shutdown {
  const steps = [new AbortController(), new AbortController()] as const
  const next = (): void => {
    const step = steps.find(({ signal }) => !signal.aborted)
    if (step) step.abort()
    else process.exit(1)
  }
  for (const signal of ['SIGINT', 'SIGTERM'] as const) process.on(signal, next)
  return { requested: steps[0].signal, forced: steps[1].signal }
}

/** Resolves when the signal is aborted. */
export function aborted(signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    if (signal.aborted) resolve()
    else signal.addEventListener('abort', () => resolve(), { once: true })
  })
}
