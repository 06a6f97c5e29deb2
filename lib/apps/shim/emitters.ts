/** Notices when a task emits an event to a listener that an earlier task added, such as a subscription. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { EventEmitter } from 'node:events'
import { Stream } from 'node:stream'
import { type Task, taskContext } from './task.js'

/** The task that emitted the event, within such a listener and any async code that it starts. */
export const emittingTask = new AsyncLocalStorage<Task>()
/** The task that added each listener. */
let owners: WeakMap<Function, Task> | undefined

/** Patches `EventEmitter` once, because nothing else shows that a message comes from such a listener. */
export function watchEmitters(): void {
  if (owners) return
  owners = new WeakMap()
  const prototype: EventEmitter = EventEmitter.prototype
  for (const method of ['addListener', 'prependListener'] as const) {
    const original = prototype[method]
    prototype[method] = function addOwnedListener(name, listener) {
      const result = original.call(this, name, listener)
      const task = taskContext.getStore()
      if (task) owners?.set(listener, task)
      return result
    }
  }
  prototype.on = prototype.addListener
  const { emit, rawListeners } = prototype
  prototype.emit = function emitToOwners(...values) {
    const task = taskContext.getStore()
    // Skip streams, because Node.js passes connections from one request to the next with their listeners attached.
    if (!task || task.hasSent || task.hasReply || this instanceof Stream) return emit.apply(this, values)
    const isShared = rawListeners.call(this, values[0]).some((each) => isFromEarlierTask(each, task))
    return isShared ? emittingTask.run(task, () => emit.apply(this, values)) : emit.apply(this, values)
  }
}

function isFromEarlierTask(listener: Function, task: Task): boolean {
  const owner = owners?.get(listener)
  return owner !== undefined && owner !== task && !owner.hasReply
}
