/**
 * Passes tasks to the app's `message` listener one at a time, so that a plain `process.send` can respond to only one of
 * them. The async context alone can't identify a message's task, because anything that tasks share, such as a rate
 * limiter, runs one task's code in the context of another.
 */
import { dropOldest } from '../../common/pure/bounded.js'
import type { ResponseProblem, TaskOrder } from '../process/child.js'
import { watchEmitters } from './emitters.js'
import * as operations from './operations.js'
import { isCancelled, postToPeer, settings, stopFileExists } from './peer.js'
import { reportUncaught, runOutsideTask, type Task, taskContext } from './task.js'

/** How long a cancelled task can keep the next one waiting. There is a limit because it might never finish. */
const cancelledTurnMs = 2_000
/** How long a push can keep the next caller waiting. Nobody reads its response, but that could reach the caller. */
const pushTurnMs = 1_000
/** How long to wait for a promise if nothing that keeps the process alive could settle it. */
const idlePromiseMs = 1_000
/** Maximum number of unfinished tasks to remember. An app that never responds to pushes adds one for each. */
const maxUnfinishedTasks = 1_024
/** The longest interval between checks of whether a task still has async operations. */
export const maxPollMs = 20

/** The task whose turn it is. No other task can get a response from a plain `process.send`. */
export let currentTask: Task | undefined
/** The ID of the last task that the listener received. */
export let latestId: number | undefined
/** Earlier tasks that the app might still send a message for: those without a response, and open streams. */
export const unfinishedTasks = new Set<Task>()
export const openTasks = new Map<number, Task>()
/** Tasks that are waiting for their turn, or for the app to add a listener. */
const waitingTasks = new Map<number, TaskOrder>()
/** When the current task was last seen with an operation other than a promise. */
let activeAt = 0
/** Whether a push has outlasted its turn, and none has responded since. Waiting for each would stall the callers. */
let hasSlowPushes = false
let isDeliveryScheduled = false
let deliveryTimer: NodeJS.Timeout | undefined
let hasReportedQueueing = false

export const isListening = (): boolean => process.listenerCount('message') > 0

export function enqueueTask(order: TaskOrder): void {
  waitingTasks.set(order.id, order)
  deliverNext()
}

export function scheduleDelivery(): void {
  if (isDeliveryScheduled || waitingTasks.size === 0) return
  isDeliveryScheduled = true
  const run = (): void => {
    isDeliveryScheduled = false
    deliverNext()
  }
  runOutsideTask(() => setImmediate(run))
}

/** Starts the next task if the current one has had its turn, and otherwise tries again after `pollMs`. */
function deliverNext(pollMs = 1): void {
  clearTimeout(deliveryTimer)
  const [order] = waitingTasks.values()
  if (!order || !isListening() || stopFileExists()) return
  if (currentTask && (currentTask.order.isPush ? pushNeedsTurn(currentTask, order) : needsTurn(currentTask))) {
    if (!hasReportedQueueing && !settings.isSerial) postToPeer({ $telepathine: 'queueing' })
    hasReportedQueueing = true
    deliveryTimer = setTimeout(deliverNext, pollMs, Math.min(2 * pollMs, maxPollMs)).unref()
    return
  }
  waitingTasks.delete(order.id)
  scheduleDelivery()
  if (isCancelled(order.id)) return
  const isCallerWaiting = currentTask?.state === 'open' && !currentTask.order.isPush
  if (currentTask && !currentTask.hasSent) {
    if (isCallerWaiting) failTask(currentTask, 'missing')
    unfinishedTasks.add(currentTask)
    dropOldest(unfinishedTasks, maxUnfinishedTasks)
  }
  deliver(order, isCallerWaiting)
}

function deliver({ input, ...order }: TaskOrder, followsWaitingCaller: boolean): void {
  watchEmitters()
  activeAt = performance.now()
  const turnEndsAt = order.isPush ? activeAt + pushTurnMs : Infinity
  const task: Task = { order, gone: new AbortController(), state: 'open', turnEndsAt, followsWaitingCaller }
  openTasks.set(order.id, task)
  currentTask = task
  latestId = order.id
  operations.track(task)
  try {
    for (const listener of process.rawListeners('message')) {
      const result: unknown = taskContext.run(task, () => Reflect.apply(listener, process, [input, undefined]))
      if (result instanceof Promise) operations.listenerPromises.push(result)
    }
  } catch (error) {
    taskContext.run(task, reportUncaught, error)
    throw error
  }
}

/** Whether a call or job might still send a message from its own async context. */
function needsTurn({ held, turnEndsAt }: Task): boolean {
  const now = performance.now()
  if (now >= turnEndsAt) return false
  if (held) return true
  const kinds = operations.getPendingKinds()
  if (kinds.some((kind) => kind !== 'promise')) activeAt = now
  return kinds.length > 0 && (now - activeAt < idlePromiseMs || operations.hasOpenResources())
}

function pushNeedsTurn({ turnEndsAt }: Task, next: TaskOrder): boolean {
  if (next.isPush || hasSlowPushes) return false
  const isWorking = operations.isListenerRunning() ?? operations.getPendingKinds().includes('work')
  hasSlowPushes = isWorking && performance.now() >= turnEndsAt
  return isWorking && !hasSlowPushes
}

/** Records that the app has responded to a task, or has called `forTask()` for it. */
export function endTurn(task: Task): void {
  if (task.order.isPush) hasSlowPushes = false
  unfinishedTasks.delete(task)
  if (task !== currentTask) return
  currentTask = undefined
  operations.track(undefined)
  scheduleDelivery()
}

/** Fails a task, unless it has already finished. */
export function failTask(task: Task, problem: ResponseProblem): void {
  task.held = undefined
  if (task.state !== 'open') return
  postToPeer({ $telepathine: 'uncertain', id: task.order.id, problem })
  closeTask(task, 'cancelled')
  runOutsideTask(() => setImmediate(() => task.gone.abort()))
}

/** Handles a cancellation, or the idle timeout of a stream, which leaves the task `done`. */
export function cancelTask(id: number, state: 'done' | 'cancelled'): void {
  const task = openTasks.get(id)
  waitingTasks.delete(id)
  // The acknowledgment shows the peer that the app isn't stuck in a loop, and lets it send more tasks.
  if (state === 'cancelled') postToPeer({ $telepathine: 'dropped', id })
  if (task) closeTask(task, state)
  task?.gone.abort()
}

export function closeTask(task: Task, state: 'done' | 'cancelled'): void {
  task.state = state
  task.turnEndsAt = Math.min(task.turnEndsAt, performance.now() + cancelledTurnMs)
  openTasks.delete(task.order.id)
  if (task.hasSent) unfinishedTasks.delete(task)
}
