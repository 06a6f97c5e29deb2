/** The callbacks for each signal. They share one listener, because Node.js warns about a leak above ten listeners. */
const callbacksBySignal = new WeakMap<AbortSignal, { readonly all: Set<() => void>; readonly listener: () => void }>()

/** Calls `run` when the signal is aborted, unless it has been removed with {@link offAbort}. */
export function onAbort(signal: AbortSignal | undefined, run: () => void): void {
  if (signal === undefined) return
  const known = callbacksBySignal.get(signal)
  if (known !== undefined) return void known.all.add(run)
  const all = new Set([run])
  const listener = (): void => {
    for (const each of all) each()
  }
  callbacksBySignal.set(signal, { all, listener })
  signal.addEventListener('abort', listener)
}

export function offAbort(signal: AbortSignal | undefined, run: () => void): void {
  if (signal === undefined) return
  const known = callbacksBySignal.get(signal)
  if (known?.all.delete(run) !== true || known.all.size > 0) return
  callbacksBySignal.delete(signal)
  signal.removeEventListener('abort', known.listener)
}
