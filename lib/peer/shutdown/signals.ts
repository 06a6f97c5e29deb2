/** Implements the `stopOnSignals` option. All peers of a process share one set of listeners, and exit together. */
import type { Cluster, Worker } from 'node:cluster'
import { setTimeout as delay } from 'node:timers/promises'
import { TelepathineError } from '../../common/errors.js'
import { errorCodeOf, errorProperty } from '../../common/thrown.js'
import { warnOnce } from '../../common/warnings.js'
import { defaultStopTimeoutMs } from '../option-checks.js'
import type { SignalOptions, StopOptions } from '../types.js'
import { defaultGraceMs, type ShutdownRegistry } from './hooks.js'
import { OtherHandlers, stopSignals } from './other-handlers.js'
import { OwnPortServers } from './own-port-servers.js'

/** One Ctrl-C can arrive twice: from the terminal, and from a parent process that forwards it, such as npm. */
const duplicateSignalMs = 1_000
const pollIntervalMs = 10

const targets = new Set<SignalTarget>()
const printedErrors = new Set<unknown>()
const otherHandlers = new OtherHandlers()
const servers = new OwnPortServers((port) => [...targets].some(({ peer }) => peer.port === port))
const listeners = stopSignals.map((signal) => [signal, () => handleSignal(signal)] as const)
let signalCount = 0
let lastSignalAt = -Infinity
let isExiting = false

/** Only the main thread receives signals. */
export function receivesSignals(): boolean {
  return process.getBuiltinModule('node:worker_threads').isMainThread
}

/** A peer that has the `stopOnSignals` option. */
export class SignalTarget {
  readonly peer: { readonly port: number; stop(options?: StopOptions): Promise<void> }
  readonly options: SignalOptions
  readonly registry: ShutdownRegistry
  /** The result of the latest `stop()` call, until it settles. */
  pendingStop: Promise<void> | undefined

  constructor(peer: SignalTarget['peer'], options: SignalOptions, registry: ShutdownRegistry) {
    this.peer = peer
    this.options = options
    this.registry = registry
  }

  /** The options of the shutdown that a signal starts, or undefined until then. */
  get stopOptions(): StopOptions | undefined {
    const { drainMS, grace = defaultGraceMs, timeoutMS } = this.options
    return isExiting ? { drainMS, grace, timeoutMS } : undefined
  }

  /** How long that shutdown can take. */
  get limitMs(): number {
    const { drainMS = 0, grace = defaultGraceMs, timeoutMS = defaultStopTimeoutMs } = this.options
    return drainMS + grace + timeoutMS
  }

  listen(): void {
    if (isExiting) return
    if (targets.size === 0) setListening(true)
    targets.add(this)
  }

  /** @throws TelepathineError `ERR_STOPPED` if a signal has already arrived */
  onStart(): void {
    if (isExiting) throw new TelepathineError('ERR_STOPPED', 'cannot start, because a signal is stopping the process')
    this.listen()
  }

  /** Keeps listening until `stopped` settles, because a signal without a listener would kill the process midway. */
  onStop(stopped: Promise<void>, isRestarted: () => boolean): Promise<void> {
    const pending = stopped.finally(() => {
      if (this.pendingStop !== pending) return
      this.pendingStop = undefined
      if (isExiting || isRestarted()) return
      targets.delete(this)
      if (targets.size === 0) setListening(false)
    })
    return (this.pendingStop = pending)
  }
}

function setListening(isListening: boolean): void {
  const update = isListening ? 'prependListener' : 'off'
  for (const [signal, listener] of listeners) process[update](signal, listener)
  getClusterWorker()?.[update]('disconnect', handleDisconnect)
  servers.setTracking(isListening)
}

function getClusterWorker(): Worker | undefined {
  return process.send && (process.getBuiltinModule('node:cluster') as unknown as Cluster).worker
}

/** If the primary of `node:cluster` exits, Node.js exits each worker that didn't expect to be disconnected. */
function handleDisconnect(this: Worker): void {
  if (this.exitedAfterDisconnect) return
  this.exitedAfterDisconnect = true
  beginExit()
}

/**
 * The `message` and `disconnect` listeners of `node:cluster` keep the event loop busy. Unlike `unref()`, this lets the
 * program's own listeners do so, in case a handler is waiting for the primary.
 */
function releaseClusterChannel(): void {
  const channel = process.channel as { unrefCounted?(): void } | null | undefined
  channel?.unrefCounted?.()
  channel?.unrefCounted?.()
}

function handleSignal(signal: NodeJS.Signals): void {
  beginExit()
  if (otherHandlers.onSignal(signal) || performance.now() < lastSignalAt + duplicateSignalMs) return
  lastSignalAt = performance.now()
  signalCount++
  if (signalCount === 2) void runStep(targets, ({ peer }) => peer.stop({ grace: 0 }))
  if (signalCount === 3) process.exit(1)
}

function beginExit(): void {
  if (isExiting) return
  isExiting = true
  process.on('uncaughtException', handleUncaught)
  // Ctrl-C also ends the other processes of a pipeline, which must not turn a log line into a crash.
  for (const stream of [process.stdout, process.stderr]) stream.on('error', () => undefined)
  // It can end the primary of `node:cluster` too, and closing a port sends the primary a message.
  getClusterWorker()?.on('error', () => undefined)
  servers.drain()
  for (const { registry } of targets) {
    registry.add({ hasWorkOutsideHandlers: () => servers.isBusy, abortWork: () => servers.onGraceEnd() })
    registry.stopping.addEventListener('abort', stopServersAfterDrain)
  }
  stopServersAfterDrain()
  // Let the program's own listeners run first, while the peer is still usable.
  queueMicrotask(() => void stopAndExit())
}

function stopServersAfterDrain(): void {
  if ([...targets].every(({ registry }) => registry.stopping.aborted)) servers.stopAccepting()
}

async function stopAndExit(): Promise<void> {
  const limitMs = Math.max(...[...targets].map((target) => target.limitMs))
  const deadline = performance.now() + limitMs
  await runStep(targets, async ({ peer, pendingStop, stopOptions }) => {
    // Calling `stop()` during the program's own shutdown could shorten its drain or grace period.
    if (pendingStop !== undefined) await pendingStop.catch(fail)
    await peer.stop(stopOptions)
  })
  // Await this later, so that a long poll doesn't delay the next steps.
  const served = waitWhile(() => servers.isBusy, 'web requests', deadline).then(() => servers.closeConnections())
  await runStep(new Set([...targets].map(({ options }) => options.afterStop)), (afterStop) => afterStop?.())
  await runStep(new Set([...targets].flatMap(({ registry }) => [...registry.queues])), (queue) => queue.close())
  await served
  if (getClusterWorker()?.listenerCount('message') === 0) releaseClusterChannel()
  await waitWhile(() => otherHandlers.isBusy, 'signal handlers', deadline)
  // Node.js prints warnings on the next tick, and `process.exit()` discards output that a pipe hasn't accepted yet.
  await new Promise((resolve) => setImmediate(resolve))
  await runStep([process.stdout, process.stderr], (stream) => {
    return stream.writableLength > 0 && new Promise((resolve) => stream.write('', resolve))
  })
  process.exit()
}

/** Resolves when the work is done, the event loop is empty, the deadline passes or a second signal arrives. */
async function waitWhile(isBusy: () => boolean, work: string, deadline: number): Promise<void> {
  const idle = new Promise((resolve) => process.once('beforeExit', () => resolve(true)))
  while (isBusy()) {
    if (signalCount > 1) return
    if (performance.now() >= deadline) {
      const cause = `the shutdown has reached its time limit, although the program's ${work} may not have finished`
      return warnOnce(work, `${cause}: raise stopOnSignals.grace, or end what keeps running`, 'ERR_TIMEOUT')
    }
    if (await Promise.race([idle, delay(pollIntervalMs, false, { ref: false })])) return
  }
}

/** Runs a step on all items concurrently. Never rejects, so that a failure doesn't skip the later steps. */
async function runStep<T>(items: Iterable<T>, step: (item: T) => unknown): Promise<void> {
  await Promise.all([...items].map((item) => (async () => step(item))().catch(fail)))
}

/** Startup code and timers keep running, and must not crash the shutdown when it makes their calls fail. */
function handleUncaught(error: unknown): void {
  // Node.js wraps the reason of `peer.stopping` in an `AbortError`.
  const code = errorCodeOf(errorCodeOf(error) === 'ABORT_ERR' ? errorProperty(error, 'cause') : error)
  // If a signal handler's call fails, whatever it meant to save is lost.
  const isExpected = (code === 'ERR_STOPPED' || code === 'ERR_QUEUE') && !otherHandlers.isCurrent
  if (isExpected || printedErrors.has(error)) return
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
