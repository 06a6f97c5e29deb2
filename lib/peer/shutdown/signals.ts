/** Implements the `stopOnSignals` option. All peers of a process share one set of listeners, and exit together. */
import { TelepathineError } from '../../common/errors.js'
import { ineffectiveOption } from '../../common/options.js'
import { errorCodeOf, errorProperty } from '../../common/thrown.js'
import type { SignalOptions, StopOptions } from '../types.js'
import { defaultGraceMs } from './hooks.js'

const signals = ['SIGINT', 'SIGTERM'] as const
/** One Ctrl-C can arrive twice: from the terminal, and from a parent process that forwards it, such as npm. */
const duplicateSignalMs = 1_000

const targets = new Set<SignalTarget>()
const printedErrors = new Set<unknown>()
let signalCount = 0
let lastSignalAt = -Infinity

/** A peer that has the `stopOnSignals` option. */
export class SignalTarget {
  readonly peer: { stop(options: StopOptions): Promise<void> }
  readonly options: SignalOptions
  /** The open queues that were passed to the peer's dispatchers. */
  readonly queues: Iterable<{ close(): Promise<void> }>
  /** The result of the latest `stop()` call, until it settles. */
  pendingStop: Promise<void> | undefined

  /** @throws TelepathineError `ERR_OPTION` in a worker thread */
  constructor(peer: SignalTarget['peer'], options: SignalOptions, queues: SignalTarget['queues']) {
    if (!process.getBuiltinModule('node:worker_threads').isMainThread) {
      const remedy = 'handle signals in the main thread, and send this thread a message to call stop()'
      throw ineffectiveOption('stopOnSignals', 'in a worker thread', remedy)
    }
    this.peer = peer
    this.options = options
    this.queues = queues
  }

  listen(): void {
    if (signalCount > 0) return
    if (targets.size === 0) for (const signal of signals) process.on(signal, handleSignal)
    targets.add(this)
  }

  /** @throws TelepathineError `ERR_STOPPED` if a signal has already arrived */
  onStart(): void {
    if (signalCount > 0)
      throw new TelepathineError('ERR_STOPPED', 'cannot start, because a signal is stopping the process')
    this.listen()
  }

  /** Keeps listening until `stopped` settles, because a signal without a listener would kill the process midway. */
  onStop(stopped: Promise<void>, isRestarted: () => boolean): Promise<void> {
    const pending = stopped.finally(() => {
      if (this.pendingStop !== pending) return
      this.pendingStop = undefined
      if (signalCount > 0 || isRestarted()) return
      targets.delete(this)
      if (targets.size === 0) for (const signal of signals) process.off(signal, handleSignal)
    })
    return (this.pendingStop = pending)
  }
}

function handleSignal(): void {
  if (performance.now() < lastSignalAt + duplicateSignalMs) return
  lastSignalAt = performance.now()
  signalCount++
  if (signalCount === 1) {
    process.on('uncaughtException', handleUncaught)
    // Ctrl-C also ends the other processes of a pipeline, which must not turn a log line into a crash.
    for (const stream of [process.stdout, process.stderr]) stream.on('error', () => undefined)
    // Let the program's own listeners run first, while the peer is still usable.
    queueMicrotask(() => void stopAndExit())
  } else if (signalCount === 2) {
    void runStep(targets, ({ peer }) => peer.stop({ grace: 0 }))
  } else {
    process.exit(1)
  }
}

async function stopAndExit(): Promise<void> {
  await runStep(targets, async ({ peer, pendingStop, options: { drainMS, grace = defaultGraceMs, timeoutMS } }) => {
    // Calling `stop()` during the program's own shutdown could shorten its drain or grace period.
    if (pendingStop !== undefined) await pendingStop.catch(fail)
    await peer.stop({ drainMS, grace, timeoutMS })
  })
  await runStep(new Set([...targets].map(({ options }) => options.afterStop)), (afterStop) => afterStop?.())
  await runStep(new Set([...targets].flatMap(({ queues }) => [...queues])), (queue) => queue.close())
  // Node.js prints warnings on the next tick, and `process.exit()` discards output that a pipe hasn't accepted yet.
  await new Promise((resolve) => setImmediate(resolve))
  await runStep([process.stdout, process.stderr], (stream) => {
    return stream.writableLength > 0 && new Promise((resolve) => stream.write('', resolve))
  })
  process.exit()
}

/** Runs a step on all items concurrently. Never rejects, so that a failure doesn't skip the later steps. */
async function runStep<T>(items: Iterable<T>, step: (item: T) => unknown): Promise<void> {
  await Promise.all([...items].map((item) => (async () => step(item))().catch(fail)))
}

/** Startup code and timers keep running, and must not crash the shutdown when it makes their calls fail. */
function handleUncaught(error: unknown): void {
  const code = errorCodeOf(error)
  if (code === 'ERR_STOPPED' || code === 'ERR_QUEUE' || printedErrors.has(error)) return
  if (process.listenerCount('uncaughtException') > 1) return
  fail(error)
  // An error that didn't come from this library ends the process as usual.
  if (![error, errorProperty(error, 'cause')].some((each) => each instanceof TelepathineError)) process.exit()
}

function fail(error: unknown): void {
  if (!printedErrors.has(error)) console.error(error)
  printedErrors.add(error)
  if (!Number(process.exitCode)) process.exitCode = 1
}
