/**
 * Tracks the async operations that can still run code in one task's async context. They decide how long to wait for the
 * task, but never which caller receives a message.
 */
import { createHook } from 'node:async_hooks'
import { inspect } from 'node:util'
import { promiseHooks } from 'node:v8'
import { type Task, taskContext } from './task.js'

/** `work` is expected to finish soon. Any other kind might be a leftover, such as a cache's timer or a connection. */
export type OperationKind = 'work' | 'promise' | 'longTimer' | 'handle'

interface Operation {
  readonly kind: OperationKind
  readonly isPending: () => unknown
  /** Whether the operation ends with its callback. */
  readonly isOneShot?: boolean
}

/** The properties of the objects behind Node.js's async operations. */
type Resource = Partial<NodeJS.Timeout & Record<'_destroyed' | '_repeat' | 'ondone' | 'buffer', unknown>> & {
  readonly _idleTimeout?: number
  readonly handle?: Resource
}

/** Maximum number of operations to track per task. Tracking every promise would triple a long task's cost. */
const maxOperations = 10_000
const longTimerMs = 2_000
/** Types of async resources that are covered by a promise or a handle, and whose callback might never run. */
const untrackedTypePattern = /^(PROMISE|FSREQPROMISE|FILEHANDLE|DIRHANDLE|DNSCHANNEL|TLSWRAP|HTTP|(WRITE|SHUTDOWN)WRAP)/
const oneShotOperation: Operation = { kind: 'work', isOneShot: true, isPending: () => true }
const promiseOperation: Operation = { ...oneShotOperation, kind: 'promise' }

let trackedTask: Task | undefined
/** Promises are their own keys, and other operations are keyed by async ID. */
const operations = new Map<unknown, Operation>()
let operationCount = 0
let stopPromiseHooks: Function | undefined
/** The promises that the task's listeners returned. */
export let listenerPromises: Promise<unknown>[] = []

const operationsHook = createHook({
  init: (id, type, _, resource) => untrackedTypePattern.test(type) || addOperation(id, toOperation(type, resource)),
  after: (id) => operations.get(id)?.isOneShot && operations.delete(id),
})

/** Forgets the previous task's operations, and tracks those of `task`, if any. */
export function track(task: Task | undefined): void {
  trackedTask = task
  operations.clear()
  operationCount = 0
  listenerPromises = []
  if (!task) return stopHooks()
  createStdio()
  operationsHook.enable()
  stopPromiseHooks ??= promiseHooks.createHook({
    // Only a promise with a parent, which comes from `await` or `then()`, has code waiting to run.
    init: (promise, parent) => parent !== undefined && addOperation(promise, promiseOperation),
    settled: (promise) => operations.delete(promise),
  })
}

export function getPendingKinds(): OperationKind[] {
  // With too many operations to track, assume that the task has more, unless its async listener has finished.
  if (operationCount >= maxOperations) return [isListenerRunning() === false ? 'promise' : 'work']
  return [...operations.values()].filter(({ isPending }) => isPending()).map(({ kind }) => kind)
}

/** Whether a promise that a listener returned is pending, or undefined if none returned one. */
export function isListenerRunning(): boolean | undefined {
  if (listenerPromises.length === 0) return undefined
  // Calling `then` to find out would change whether a rejection is handled.
  const options = { depth: 0, colors: false, customInspect: false, maxStringLength: 0 }
  return listenerPromises.some((promise) => /^[^{]*\{\s*<pending>/.test(inspect(promise, options)))
}

/** Whether anything other than stdout, stderr and the IPC channel keeps the process alive. */
export function hasOpenResources(): boolean {
  createStdio()
  return process.getActiveResourcesInfo().some((type, index) => type !== 'PipeWrap' || index >= 3)
}

/** The pipes are created on first use, so they would otherwise be attributed to the first task that prints. */
const createStdio = (): unknown => [process.stdout, process.stderr]

function toOperation(type: string, resource: Resource): Operation {
  // Node.js wraps the handle of a reused HTTP connection.
  const handle = resource.handle ?? resource
  // As for the event loop, timers and handles count only if they are ref'd. Idle keep-alive connections aren't.
  if (typeof handle.hasRef === 'function')
    return { kind: getKind(type, handle), isPending: () => handle._destroyed !== true && handle.hasRef?.() }
  // A zlib handle has a buffer while it is processing one.
  if (type === 'ZLIB') return { kind: 'work', isPending: () => resource.buffer }
  // A crypto job has a callback only if it is asynchronous.
  if (/^[A-Z0-9]+REQUEST$/.test(type)) return { ...oneShotOperation, isPending: () => resource.ondone }
  return oneShotOperation
}

function getKind(type: string, { _repeat, _idleTimeout = 0 }: Resource): OperationKind {
  if (_idleTimeout > longTimerMs) return 'longTimer'
  return _repeat || /^(TCP|UDP|PIPE|FSEVENT|STATWATCHER)/.test(type) ? 'handle' : 'work'
}

function addOperation(key: unknown, operation: Operation): void {
  if (taskContext.getStore() !== trackedTask) return
  operations.set(key, operation)
  if (++operationCount === maxOperations) stopHooks()
}

function stopHooks(): void {
  operationsHook.disable()
  stopPromiseHooks?.()
  stopPromiseHooks = undefined
}
