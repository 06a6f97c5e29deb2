/**
 * The shim, which is preloaded into an app's process with `node --require`. It reports startup progress to the peer,
 * and passes tasks to the app's exported handler or `message` listener. The build bundles it into `shim.cjs`.
 */
import type { FlushRequest, ParentMessage } from '../process/child.js'
import { abortHandlerCall, cancelHandlerCall, resumeHandlerCall, runHandler } from './handlers.js'
import { deferSignals, isSignalDeferred, markStoppedByPeer, terminateGroup, watchParent } from './lifecycle.js'
import { listLoadedFiles, watchThreads } from './loaded-files.js'
import { postToPeer } from './peer.js'
import { createProcessSend } from './responses.js'
import { handler, startUp } from './startup.js'
import { reportUncaught } from './task.js'
import { cancelTask, enqueueTask } from './turns.js'

type Order = ParentMessage | FlushRequest

function install(): void {
  interceptEvents()
  postToPeer({ $telepathine: 'loading' })
  watchParent()
  watchThreads()
  deferSignals()
  process.on('uncaughtExceptionMonitor', reportUncaught)
  process.send = createProcessSend()
  setImmediate(startUp)
}

/** Receives the peer's messages and the end of the IPC channel without listeners, which the app could remove. */
function interceptEvents(): void {
  const { emit } = process
  Reflect.set(process, 'emit', (name: string, ...values: unknown[]): unknown => {
    const order = values[0] as Order | undefined
    if (name === 'internalMessage' && order?.$telepathine) {
      // Abort immediately, because the task may be scheduled to start before the deferred `cancel` message is handled.
      if (order.$telepathine === 'cancel') abortHandlerCall(order.id)
      // Handle each message in its own `setImmediate` callback. Node.js emits a whole batch of messages before it runs
      // any promise callbacks, so the first task's response would otherwise wait for the last task.
      setImmediate(handleOrder, order)
      return true
    }
    if (isSignalDeferred(name)) return true
    const hadListeners: unknown = Reflect.apply(emit, process, [name, ...values])
    if (name === 'disconnect') terminateGroup()
    return hadListeners
  })
}

function handleOrder(order: Order): void {
  switch (order.$telepathine) {
    case 'task':
      return handler ? void runHandler(handler, order) : enqueueTask(order)
    case 'more':
      return resumeHandlerCall(order.id)
    case 'cancel':
      return handler ? cancelHandlerCall(order.id) : cancelTask(order.id, 'cancelled')
    case 'forget':
      return cancelTask(order.id, 'done')
    case 'sources':
      return postToPeer({ $telepathine: 'sources', files: listLoadedFiles() })
    case 'flush':
      markStoppedByPeer()
      return postToPeer({ $telepathine: 'flushed' })
  }
}

// Processes that the app forks must not load the shim, because their parent is the app, which can't handle its
// messages.
process.execArgv.splice(0, 2)
delete process.env['TELEPATHINE_SHIM']
if (process.send) install()
