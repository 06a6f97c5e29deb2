/** A task that a `message` listener has received, and the async context that its code runs in. */
import { AsyncLocalStorage } from 'node:async_hooks'
import type { TaskOrder } from '../process/child.js'
import { postToPeer, toAppError } from './peer.js'

/** What the app passed to `send(value)` or `send.end(value)`. */
export interface Message {
  readonly value: unknown
  readonly isEnd?: boolean
}

export interface Task {
  readonly order: Omit<TaskOrder, 'input'>
  readonly gone: AbortController
  /** A task that has failed is `cancelled` too. */
  state: 'open' | 'done' | 'cancelled'
  /** When the next task can start at the latest. */
  turnEndsAt: number
  /** Whether the previous task had no response when this one started, although its caller was still waiting. */
  readonly followsWaitingCaller: boolean
  /** Whether the app has sent a message for it. */
  hasSent?: boolean
  /** Whether the app has called `forTask()` for it. */
  hasReply?: boolean
  /** Its response, while that might still turn out to be an earlier task's. */
  held?: Message[] | undefined
}

export const taskContext = new AsyncLocalStorage<Task | undefined>()
let lastReportedError: unknown

/** Runs shim code outside any task's async context, so that it isn't attributed to a task. */
export const runOutsideTask = <T>(run: () => T): T => taskContext.run(undefined, run)

/** Tells the peer about an uncaught error, and which task threw it. */
export function reportUncaught(error: unknown): void {
  const id = taskContext.getStore()?.order.id
  // Skip duplicates, because an error thrown by the listener also reaches `uncaughtExceptionMonitor`, without its task.
  if (error !== lastReportedError) postToPeer({ $telepathine: 'threw', id, ...toAppError(error) })
  lastReportedError = error
}
