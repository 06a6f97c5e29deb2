/**
 * The app's `process.send`. Without `forTask()`, a task has one response: the first message from its async context
 * during its turn.
 *
 * An earlier task without a response was either ignored, or is waiting in a batch that a later task will send. Only the
 * number of messages distinguishes the two, so the later task must then send exactly one.
 */
import { AsyncResource, executionAsyncResource } from 'node:async_hooks'
import type { ChildMessage } from '../process/child.js'
import { emittingTask } from './emitters.js'
import { getPendingKinds, isListenerRunning } from './operations.js'
import { copyForPeer, ignore, originalSend, postToPeer, settings } from './peer.js'
import { type Message, runOutsideTask, type Task, taskContext } from './task.js'
import { closeTask, currentTask, endTurn, failTask, latestId, maxPollMs, openTasks, unfinishedTasks } from './turns.js'

/** Sends a message. `rest` has the other arguments to `process.send`, such as a callback. */
type Route = (message: Message, rest: unknown[]) => boolean

/**
 * How long to hold a response in case a second message follows. A batch is more likely if the previous caller was still
 * waiting, and more so if the listener is still running as well.
 */
const holdMs = { usual: 1_000, afterWaitingCaller: 2_000, whileRunning: 5_000 }

/** Whether a hold has lasted the usual time without a second message. Waiting again would slow down every task. */
let hasSlowHolds = false

export function createProcessSend(): (value: unknown) => boolean {
  return Object.defineProperties(createSender(routeMessage), {
    signal: { get: () => taskContext.getStore()?.gone.signal },
    news: { value: createSender(publishEvent) },
    forTask: { value: forTask },
  })
}

function createSender(route: Route): (value: unknown) => boolean {
  const bind = (each: unknown): unknown => (typeof each === 'function' ? AsyncResource.bind(each as () => void) : each)
  // If the message is undefined, call the original `process.send`, so that it throws its usual error.
  const send = (value: unknown, ...rest: unknown[]): boolean =>
    value === undefined ? originalSend(value, ...rest) : route({ value }, rest.map(bind))
  return Object.assign(send, { end: (value: unknown) => void route({ value, isEnd: true }, [ignore]) })
}

/** Returns a function like `process.send` that responds to the calling task, regardless of where it is called from. */
function forTask(): (value: unknown) => boolean {
  const task = taskContext.getStore()
  if (!task) throw new Error('process.send.forTask() must be called in the listener for the message event')
  // Once another task has started, the caller might be that task's code.
  if (task.held || (task.order.id !== latestId && !task.order.isPush)) failTask(task, 'mixed')
  task.hasReply = true
  endTurn(task)
  const reply = createSender((message, rest) => respond(task, message, rest))
  return Object.assign(reply, { signal: task.gone.signal })
}

function routeMessage(message: Message, rest: unknown[]): boolean {
  const task = taskContext.getStore()
  if (task && task === currentTask)
    return task.hasSent ? dropExtra(task, message, rest) : sendFirst(task, message, rest)
  if (currentTask?.order.isPush === false) runOutsideTask(() => setImmediate(failIfIdle, currentTask))
  if (continuesStream(task, message)) failPlainStreams()
  if (!task) return publishEvent(message, rest)
  if (!task.hasSent) endTurn(task)
  const mayEnd = isBareEnd(message) && (!task.hasReply || task.order.id === latestId)
  // This might be another task's `end()`, which would truncate the stream, so leave it to the idle timeout.
  if (!mayEnd && isBareEnd(message) && task.hasSent) return true
  if (!mayEnd && !task.order.isPush) failTask(task, task.hasReply ? 'mixed' : 'streamed')
  return respond(task, message, rest)
}

/** Fails a task that can't respond itself, because a message from elsewhere was probably meant for it. */
function failIfIdle(task: Task | undefined): void {
  if (task && task === currentTask && !task.hasSent && getPendingKinds().length === 0) failTask(task, 'missing')
}

/**
 * Whether a message from outside the current task looks like part of a stream, rather than a broadcast: an `end()` that
 * belongs to no task, or with a concurrency of 1, a message from anything but a timer.
 */
function continuesStream(task: Task | undefined, { isEnd }: Message): boolean {
  return isEnd ? !task : settings.isSerial && !('_repeat' in executionAsyncResource())
}

/** Fails the streams that would otherwise end successfully, with only their first message. */
function failPlainStreams(): void {
  for (const task of openTasks.values()) {
    if (task.order.streams && task.hasSent && !task.hasReply) failTask(task, 'streamed')
  }
}

function sendFirst(task: Task, message: Message, rest: unknown[]): boolean {
  const isInDoubt = unfinishedTasks.size > 0 || emittingTask.getStore() === task
  if (!isInDoubt || task.state !== 'open' || task.order.isPush) return respondInTurn(task, message, rest)
  task.held = [copyForPeer(message)]
  task.hasSent = true
  runOutsideTask(() => setImmediate(releaseWhenIdle, task, performance.now()))
  return reportSuccess(rest)
}

function respondInTurn(task: Task, message: Message, rest: unknown[]): boolean {
  const result = respond(task, message, rest)
  endTurn(task)
  if (task.state === 'open') unfinishedTasks.add(task)
  return result
}

/** Sends a held response once its task has nothing left to do. */
function releaseWhenIdle(task: Task, heldAt: number, pollMs = 1): void {
  const { held } = task
  if (!held) return
  const heldMs = performance.now() - heldAt
  if (heldMs < getHoldLimitMs(task) && getPendingKinds().some((kind) => kind !== 'longTimer'))
    return void setTimeout(releaseWhenIdle, pollMs, task, heldAt, Math.min(2 * pollMs, maxPollMs))
  // Before the first poll, only the task's own synchronous code has delayed the response.
  hasSlowHolds ||= heldMs >= holdMs.usual && pollMs > 1
  task.held = undefined
  for (const message of held) respondInTurn(task, message, [ignore])
}

function getHoldLimitMs({ followsWaitingCaller }: Task): number {
  if (followsWaitingCaller && isListenerRunning()) return holdMs.whileRunning
  if (hasSlowHolds) return 0
  return followsWaitingCaller ? holdMs.afterWaitingCaller : holdMs.usual
}

/**
 * Handles a message that follows a held one, which fails the task. The message is treated as one of the missing
 * responses, so that a single ignored task doesn't make such tasks fail permanently.
 */
function dropExtra(task: Task, message: Message, rest: unknown[]): boolean {
  if (isBareEnd(message)) task.held?.push(message)
  else {
    failTask(task, 'ambiguous')
    unfinishedTasks.delete([...unfinishedTasks].find(({ hasSent }) => !hasSent) ?? task)
  }
  return reportSuccess(rest)
}

/**
 * Sends a message as a response to a known task. It is dropped if the task was cancelled, and is sent as an event if
 * the task already has its response.
 */
function respond(task: Task, message: Message, rest: unknown[]): boolean {
  if (task.state === 'done') return publishEvent(message, rest)
  const { id, streams } = task.order
  const isLast = !streams || message.isEnd
  const isDropped = task.state === 'cancelled' && !isLast
  if (isDropped) runOutsideTask(() => postToPeer({ $telepathine: 'late' }))
  const response = { $telepathine: message.isEnd ? 'end' : 'answer', id, value: message.value } as const
  const result = isDropped ? reportSuccess(rest) : sendToPeer(response, rest)
  task.hasSent = true
  if (isLast) closeTask(task, 'done')
  return result
}

function publishEvent({ value, isEnd }: Message, rest: unknown[]): boolean {
  return isEnd || sendToPeer({ $telepathine: 'news', value }, rest)
}

/** Simulates a successful `process.send` call for a message that was held or dropped. */
function reportSuccess(rest: unknown[]): boolean {
  const callback = rest.at(-1)
  if (typeof callback === 'function') runOutsideTask(() => setImmediate(() => void callback(null)))
  return true
}

const isBareEnd = ({ value, isEnd }: Message): boolean => isEnd === true && value === undefined
const sendToPeer = (message: ChildMessage, rest: unknown[]): boolean =>
  runOutsideTask(() => originalSend(message, ...rest))
