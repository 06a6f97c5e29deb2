// @ts-check
/**
 * Preloaded into an app's process (`node --require`). An app receives messages with `process.on('message')` and answers
 * with `process.send()`. Neither says which answer belongs to which message.
 *
 * The shim therefore delivers each message in an asynchronous context of its own, and {@link Answers} assigns what the
 * app sends. It is one file, because the package copies it as it is.
 */
'use strict'

const { AsyncLocalStorage, AsyncResource, createHook } = require('node:async_hooks')
const { Socket } = require('node:net')
const { pathToFileURL } = require('node:url')
const { Worker } = require('node:worker_threads')

/**
 * @typedef {{ $telepathine: 'task', id: number, streams: boolean, input: unknown }
 *   | { $telepathine: 'cancel' | 'forget', id: number }
 *   | { $telepathine: 'flush' }} Order
 * @typedef {{ peer: number, isSerial: boolean, isJSON: boolean }} Settings
 * @typedef {{ hasRef(): boolean, _destroyed?: boolean }} Handle
 * @typedef {object} Doubt the messages of a task that are held back
 * @property {unknown[]} values copies of its answers
 * @property {{ value: unknown }} [end] the end of its stream
 * @property {boolean} isWhole whether they can be all that one task receives: a single answer, or a stream and its end
 * @property {() => boolean} hasFinished whether the context has finished its work since the last message
 * @property {number} until
 * @typedef {(message: object, ...rest: any[]) => boolean} Transmit
 */

/** An app without a listener for messages counts as started after this time: it may still send some. */
const settleMs = 1_000
/** Time for the app to end after its peer has closed the channel, or has died. */
const endMs = 2_000
/** Longest wait for a doubtful answer to become certain, and the interval of the checks. */
const doubtMs = 2_000
const checkMs = 5
/** Longest wait for the end of a doubtful stream, and the most answers that are held back. */
const heldMs = 10_000
const heldMax = 10_000
/** Operations that are followed for each task. A task with more of them counts as able to answer. */
const operationsMax = 10_000
/** Kinds of asynchronous resources that call back once. */
const singleUse = /^(PROMISE|TickObject|Microtask|FSREQCALLBACK|(?!HTTP).*REQUEST|.*(REQ|WRITE|CONNECT|QUERY)WRAP)$/
/**
 * Service managers send these signals to all processes of a service at once. The app receives them only after its peer
 * has closed the channel, so that it can finish its tasks.
 *
 * @type {readonly NodeJS.Signals[]}
 */
const heldSignals = ['SIGTERM', 'SIGINT']

/** @type {AsyncLocalStorage<Task | SharedChannel | undefined>} */
const current = new AsyncLocalStorage()

/** @param {(...values: any[]) => boolean} sendRaw @param {Settings} settings */
function install(sendRaw, settings) {
  /** @type {Transmit} */
  const transmit = (message, ...rest) => outside(() => sendRaw(message, ...rest))
  const post = (/** @type {object} */ message) => process.connected && transmit(message, ignore)
  const answers = new Answers(settings, transmit, post)
  const emit = process.emit
  /** The error that was reported last. @type {unknown} */
  let reported

  /** @param {any} name @param {any[]} values */
  process.emit = function emitInContext(name, ...values) {
    if ((name === 'message' || name === 'internalMessage') && isOrder(values[0])) return receive(values[0], values[1])
    if (heldSignals.includes(name) && process.connected) return true
    const hadListeners = Reflect.apply(emit, process, [name, ...values])
    if (name === 'disconnect') endGroup()
    return hadListeners
  }

  post({ $telepathine: 'loading' })
  endWithPeer(settings.peer)
  Activity.follow()
  SharedChannel.follow()
  // The peer counts the app as started once it listens. This adds no listener that would keep the app alive.
  process.on('newListener', (name) => {
    if (name === 'message') post({ $telepathine: 'ready' })
  })
  // a module that fails while it loads rejects: its error ends the process
  setTimeout(() => loaded().then(() => post({ $telepathine: 'ready' }), () => undefined), settleMs).unref()
  // without a listener the signal would end the process
  for (const signal of heldSignals) process.on(signal, ignore)
  process.on('uncaughtExceptionMonitor', (error) => report(currentTask(), error))

  process.send = Object.defineProperties(sender((value, rest) => answers.send(value, rest)), {
    end: { value: (/** @type {unknown} */ value) => answers.end(value) },
    signal: { get: () => answers.signal },
    news: { value: sender((value, rest) => answers.publish(value, rest)) },
    forTask: { value: forTask },
  })

  /** Returns a function like `process.send` that answers the present task, wherever it is called. */
  function forTask() {
    const task = currentTask()
    if (!task) throw new Error('process.send.forTask() must be called in the listener of the event message')
    task.isNamed = true
    return Object.assign(sender((value, rest) => answers.answer(task, value, rest)), {
      end: (/** @type {unknown} */ value) => answers.complete(task, value),
      signal: task.gone.signal,
    })
  }

  /** @param {(value: unknown, rest: any[]) => boolean} send */
  function sender(send) {
    return (/** @type {any} */ message, /** @type {any[]} */ ...rest) => {
      // the original function throws its own error for a missing message
      if (message === undefined) return sendRaw(message, ...rest)
      return send(message, rest.map((each) => (typeof each === 'function' ? AsyncResource.bind(each) : each)))
    }
  }

  /** @param {Order} order @param {unknown} handle */
  function receive(order, handle) {
    if (order.$telepathine === 'flush') return post({ $telepathine: 'flushed' })
    if (order.$telepathine === 'forget') return answers.forget(order.id)
    if (order.$telepathine !== 'task') return answers.cancel(order.id)
    const task = answers.open(order.id, order.streams)
    return current.run(task, () => {
      try {
        return Reflect.apply(emit, process, ['message', order.input, handle])
      } catch (error) {
        report(task, error)
        throw error
      } finally {
        task.isInListener = false
        task.activity.leaveListener()
      }
    })
  }

  /** @param {Task | undefined} task @param {unknown} error */
  function report(task, error) {
    // an error that leaves the handler arrives a second time, without its task
    if (error === reported) return
    reported = error
    const { name, message } = error instanceof Error ? error : { name: 'Error', message: String(error) }
    post({ $telepathine: 'threw', id: task?.id, name, message })
  }
}

/** A task in the app's process. */
class Task {
  /** @type {'open' | 'done' | 'cancelled'} */
  state = 'open'
  gone = new AbortController()
  isInListener = true
  /** Whether the app answers it through `forTask()`. */
  isNamed = false
  /** Whether the app has sent something in its context. */
  hasSent = false
  usesThread = false

  /** @param {number} id @param {boolean} streams @param {() => void} resting called when no operation is left */
  constructor(id, streams, resting) {
    this.id = id
    this.streams = streams
    this.activity = new Activity(resting)
  }

  /** Whether its answer can only come from another context: no callback or promise of its own is left. */
  get isAdrift() {
    return !this.hasSent && !this.isNamed && !this.isInListener && !this.activity.canContinue
  }
}

/**
 * Assigns the app's messages to tasks. A message in the context of an open task is its answer. Others are news.
 *
 * A thread, connection or queue that serves several tasks keeps the context of the task that started it. Two signs show
 * that: another task is adrift, or the message comes from a {@link SharedChannel}. The tasks then fail. A serial app
 * has one task at a time, so that task receives the message instead.
 *
 * A task that the app ignores is adrift as well. Beside such a task, messages are therefore held back first. They are
 * delivered if their context finishes with the answer for one task.
 */
class Answers {
  /** Bounded by the app's concurrency. @type {Map<number, Task>} */
  #open = new Map()
  /** Contains every open task that is adrift, so that no message needs a search of all tasks. @type {Set<Task>} */
  #resting = new Set()
  /** The newest task. Identifiers rise. */
  #lastId = 0
  /** Tasks up to this one were open when a task ended adrift. Its answer may still come in their context. */
  #lostRivalUpTo = 0
  /** @type {Map<Task, Doubt>} */
  #doubtful = new Map()
  /** Serial: copies of messages from other contexts, while the task may still answer in its own. @type {unknown[]} */
  #deferred = []
  /** Serial: a cancelled task whose late answer would count for the next one. @type {Task | undefined} */
  #owed
  /** Whether all answers so far came in the context of their task; undefined: none came. @type {boolean | undefined} */
  #keepsContext
  #isChecking = false
  #hasReportedLate = false
  #settings
  #transmit
  #post

  /** @param {Settings} settings @param {Transmit} transmit @param {(message: object) => unknown} post */
  constructor(settings, transmit, post) {
    this.#settings = settings
    this.#transmit = transmit
    this.#post = post
  }

  /** @param {number} id @param {boolean} streams */
  open(id, streams) {
    const task = new Task(id, streams, () => void this.#resting.add(task))
    this.#lastId = id
    this.#open.set(id, task)
    return task
  }

  get signal() {
    const origin = current.getStore()
    return (origin instanceof SharedChannel ? origin.owner : origin)?.gone.signal
  }

  /** Handles `process.send`. @param {unknown} value @param {any[]} rest */
  send(value, rest) {
    const origin = current.getStore()
    if (origin instanceof Task && origin.state === 'open') return this.#sendInContext(origin, value, rest)
    if (this.#owed) return this.answer(this.#owed, value, rest)
    if (origin instanceof Task && origin.state === 'cancelled') return this.answer(origin, value, rest)
    if (this.#settings.isSerial) return this.#sendSerial(origin, value, rest)
    if (origin instanceof SharedChannel && origin.owner?.isNamed === false) this.#fail(origin.owner)
    this.#failAdrift()
    return this.publish(value, rest)
  }

  /** Handles `process.send.end`. @param {unknown} value */
  end(value) {
    const origin = current.getStore()
    if (origin instanceof Task && origin.state === 'open') {
      this.#endInContext(origin, value)
    } else if (this.#owed) {
      this.complete(this.#owed, value)
    } else if (this.#settings.isSerial) {
      const [task] = this.#open.values()
      if (!task || !this.#isFor(task, origin)) return
      this.#answerDeferred(task)
      this.complete(task, value)
    }
  }

  /** Sends an answer whose task is certain. @param {Task} task @param {unknown} value @param {any[]} rest */
  answer(task, value, rest) {
    if (task.state === 'done') return this.publish(value, rest)
    if (task.state === 'cancelled') return this.#dropLate(task, rest)
    const result = this.#transmit({ $telepathine: 'answer', id: task.id, value }, ...rest)
    if (!task.streams) this.#close(task, 'done')
    return result
  }

  /** @param {Task} task @param {unknown} value */
  complete(task, value) {
    if (task.state === 'open') this.#post({ $telepathine: 'end', id: task.id, value })
    this.#close(task, 'done')
    if (task === this.#owed) this.#acknowledge(task.id)
  }

  /** @param {unknown} value @param {any[]} rest */
  publish(value, rest) {
    return this.#transmit({ $telepathine: 'news', value }, ...rest)
  }

  /** A pause has ended a stream. @param {number} id */
  forget(id) {
    const task = this.#open.get(id)
    if (!task) return
    this.#close(task, 'done')
    task.gone.abort()
  }

  /** The caller no longer needs a task. @param {number} id */
  cancel(id) {
    const task = this.#open.get(id)
    if (!task) return this.#acknowledge(id)
    const mayAnswerElsewhere = this.#keepsContext !== true || task.isAdrift || task.usesThread
    if (this.#settings.isSerial && !task.isNamed && mayAnswerElsewhere) this.#owed = task
    else this.#acknowledge(id)
    this.#close(task, 'cancelled')
    task.gone.abort()
  }

  /** Also shows the peer that the app is not stuck in a loop. @param {number} id */
  #acknowledge(id) {
    if (this.#owed?.id === id) this.#owed = undefined
    this.#post({ $telepathine: 'dropped', id })
  }

  /** @param {Task} task @param {unknown} value @param {any[]} rest */
  #sendInContext(task, value, rest) {
    this.#keepsContext ??= true
    const isWhole = !task.hasSent
    task.hasSent = true
    if (this.#isCertain(task)) return this.answer(task, value, rest)
    const doubt = this.#doubtOf(task)
    // a message beyond one task's answer shows that the context works for several
    const isSurplus = task.streams ? doubt.end !== undefined : !isWhole
    if (isSurplus || doubt.values.length >= heldMax) {
      this.#failWithRivals(task)
    } else {
      doubt.values.push(this.#copy(value))
      doubt.isWhole = isWhole
      if (isWhole) doubt.hasFinished = task.activity.watch()
    }
    return accepted(rest)
  }

  /** @param {Task} task @param {unknown} value */
  #endInContext(task, value) {
    if (!task.streams) {
      if (this.#doubtful.has(task)) return
      if (value === undefined) this.complete(task, value)
      else this.#sendInContext(task, value, [ignore])
    } else if (this.#isCertain(task)) {
      this.complete(task, value)
    } else if (this.#doubtOf(task).end) {
      this.#failWithRivals(task)
    } else {
      task.hasSent = true
      const [end, until] = [{ value: this.#copy(value) }, performance.now() + doubtMs]
      Object.assign(this.#doubtOf(task), { end, until, isWhole: true, hasFinished: task.activity.watch() })
    }
  }

  /** @param {Task} task */
  #isCertain(task) {
    return !this.#doubtful.has(task) && ((task.streams && task.isInListener) || !this.#hasRival(task))
  }

  /** Begins to hold back the messages of a task, unless it has begun. @param {Task} task @returns {Doubt} */
  #doubtOf(task) {
    const known = this.#doubtful.get(task)
    if (known) return known
    const until = performance.now() + (task.streams ? heldMs : doubtMs)
    const doubt = { values: [], isWhole: false, hasFinished: () => false, until }
    this.#doubtful.set(task, doubt)
    if (task.streams) this.#post({ $telepathine: 'held', id: task.id })
    this.#checkSoon()
    return doubt
  }

  /** @param {Task | SharedChannel | undefined} origin @param {unknown} value @param {any[]} rest */
  #sendSerial(origin, value, rest) {
    const [task] = this.#open.values()
    if (!task || task.isNamed || (origin instanceof Task && task.hasSent)) return this.publish(value, rest)
    if (this.#isFor(task, origin)) {
      this.#answerDeferred(task)
      return this.answer(task, value, rest)
    }
    this.#deferred.push(this.#copy(value))
    this.#checkSoon()
    return accepted(rest)
  }

  /** Serial: whether another context speaks for the task. @param {Task} task @param {unknown} origin */
  #isFor(task, origin) {
    return !task.activity.canContinue || (origin instanceof SharedChannel && origin.writer === task)
  }

  /** @param {Task} task */
  #answerDeferred(task) {
    this.#keepsContext = false
    for (const value of this.#deferred.splice(0)) this.answer(task, value, [ignore])
  }

  /** The caller has been given an error, so the answer has no receiver. @param {Task} task @param {any[]} rest */
  #dropLate(task, rest) {
    if (task.streams) {
      if (!this.#hasReportedLate) this.#post({ $telepathine: 'late' })
      this.#hasReportedLate = true
    } else {
      this.complete(task, undefined)
    }
    return accepted(rest)
  }

  #checkSoon() {
    if (this.#isChecking) return
    this.#isChecking = true
    outside(() => setImmediate(() => this.#check()))
  }

  #check() {
    for (const [task, { values, end, isWhole, hasFinished, until }] of this.#doubtful) {
      if ((isWhole && hasFinished()) || !this.#hasRival(task)) {
        this.#doubtful.delete(task)
        for (const value of values) this.answer(task, value, [ignore])
        if (end) this.complete(task, end.value)
      } else if (!task.activity.canContinue || performance.now() > until) {
        this.#failWithRivals(task)
      }
    }
    const [only] = this.#open.values()
    if (only && this.#deferred.length > 0 && !only.activity.canContinue) this.#answerDeferred(only)
    this.#isChecking = this.#doubtful.size + this.#deferred.length > 0
    if (this.#isChecking) setTimeout(() => this.#check(), checkMs)
  }

  /** Whether a message in this task's context may be the answer to another. @param {Task} task */
  #hasRival(task) {
    if (task.id <= this.#lostRivalUpTo) return true
    for (const other of this.#resting) {
      if (!other.isAdrift) this.#resting.delete(other)
      else if (other !== task) return true
    }
    return false
  }

  /** @param {Task} task */
  #failWithRivals(task) {
    this.#fail(task)
    this.#failAdrift()
  }

  #failAdrift() {
    for (const task of this.#resting) if (task.isAdrift) this.#fail(task)
    this.#resting.clear()
  }

  /** @param {Task} task */
  #fail(task) {
    if (task.state !== 'open') return
    this.#post({ $telepathine: 'uncertain', id: task.id })
    this.#close(task, 'done')
  }

  /** @param {Task} task @param {'done' | 'cancelled'} state */
  #close(task, state) {
    task.state = state
    if (!this.#open.delete(task.id)) return
    if (task.isAdrift) this.#lostRivalUpTo = this.#lastId
    this.#resting.delete(task)
    this.#doubtful.delete(task)
    task.activity.close()
    for (const value of this.#deferred.splice(0)) this.#post({ $telepathine: 'news', value })
  }

  /** The app may change a value once `send` has returned. @param {unknown} value */
  #copy(value) {
    const { deserialize, serialize } = require('node:v8')
    return this.#settings.isJSON ? JSON.parse(JSON.stringify({ value })).value : deserialize(serialize(value))
  }
}

/** The asynchronous operations that began in the context of an open task. */
class Activity {
  /** By the id of an operation that calls back once. @type {Map<number, Activity>} */
  static #owners = new Map()
  /** Whether each of those operations is a promise. @type {Map<number, boolean>} */
  #pending = new Map()
  /** Timers, sockets, threads and the like, with their ids. @type {Map<Handle, number>} */
  #handles = new Map()
  /** Ids rise: the newest operation, and the newest that the listener began. */
  #lastId = 0
  #listenerId = 0
  /** Whether an operation has begun whose end cannot be seen. */
  #isOpaque = false
  #isClosed = false
  #resting

  /** @param {() => void} resting called whenever {@link canContinue} turns out false */
  constructor(resting) {
    this.#resting = resting
  }

  static follow() {
    const ended = (/** @type {number} */ id) => {
      const owner = Activity.#owners.get(id)
      if (!owner) return
      Activity.#owners.delete(id)
      owner.#pending.delete(id)
      owner.#noteRest()
    }
    // created on first use, they would belong to the first task that prints
    void [process.stdout, process.stderr]
    const init = (/** @type {number} */ id, /** @type {string} */ type, /** @type {any[]} */ ...[, resource]) => {
      const activity = currentTask()?.activity
      if (activity && !activity.#isClosed) activity.#add(id, type, resource)
    }
    createHook({ init, after: ended, promiseResolve: ended }).enable()
  }

  /** Whether code may still run in this context. True in case of doubt. */
  get canContinue() {
    return this.#isOpaque || this.#pending.size + this.#handles.size > 0
  }

  leaveListener() {
    this.#listenerId = this.#lastId
    this.#noteRest()
  }

  /**
   * Returns a test of whether the work that sends a message now has finished. It has if nothing is under way that would
   * keep a process alive. It also has if the listener's promise has settled since, and no later operation is left:
   * earlier ones are then leftovers, such as a time limit or a connection in a pool.
   */
  watch() {
    const sentAt = this.#lastId
    const [oldest = Infinity] = this.#pending.keys()
    const isAwaited = oldest <= this.#listenerId && this.#pending.get(oldest) === true
    return () => {
      const active = [...this.#handles].filter(([handle]) => isActive(handle)).map(([, id]) => id)
      if (active.length === 0 && ![...this.#pending.values()].includes(false)) return true
      return isAwaited && !this.#pending.has(oldest) && [...active, ...this.#pending.keys()].every((id) => id <= sentAt)
    }
  }

  close() {
    this.#isClosed = true
    for (const id of this.#pending.keys()) Activity.#owners.delete(id)
    this.#pending.clear()
    this.#handles.clear()
  }

  /** @param {number} id @param {string} type @param {any} resource */
  #add(id, type, resource) {
    this.#lastId = id
    if (type === 'PROMISE' || singleUse.test(type)) {
      if (this.#pending.size >= operationsMax) return void (this.#isOpaque = true)
      this.#pending.set(id, type === 'PROMISE')
      return void Activity.#owners.set(id, this)
    }
    // the promise of such a request is followed already
    if (type === 'FSREQPROMISE' || type.startsWith('FILEHANDLE')) return undefined
    if (type === 'Timeout' || type === 'Immediate') this.#followTimer(resource)
    else this.#isOpaque = true
    if (this.#handles.size >= operationsMax) {
      this.#isOpaque = true
      this.#handles = new Map([...this.#handles].filter(([handle]) => isActive(handle)).slice(0, operationsMax / 2))
    }
    // a message port gets its methods after this hook
    return void (('hasRef' in resource || type === 'MESSAGEPORT') && this.#handles.set(resource, id))
  }

  /** Only the hook `destroy` reports a cleared timer, and it slows every promise down. @param {Handle} timer */
  #followTimer(timer) {
    let isDestroyed = false
    const set = (/** @type {boolean} */ value) => {
      isDestroyed = value
      if (value && this.#handles.delete(timer)) this.#noteRest()
    }
    Object.defineProperty(timer, '_destroyed', { get: () => isDestroyed, set, configurable: true })
  }

  #noteRest() {
    if (!this.#isClosed && !this.canContinue) this.#resting()
  }
}

/** @param {Handle} handle */
function isActive(handle) {
  return handle._destroyed !== true && handle.hasRef()
}

/** The context of input from a thread or socket to which other tasks have written than the one that opened it. */
class SharedChannel {
  /** @param {Task | undefined} owner the task that opened it @param {Task} writer the task that wrote last */
  constructor(owner, writer) {
    this.owner = owner
    this.writer = writer
  }

  static follow() {
    /** @type {WeakMap<object, { first: Task, last: Task, isShared: boolean }>} */
    const writers = new WeakMap()
    /** @param {any} channel @param {Task} task */
    const wrote = (channel, task) => {
      const known = writers.get(channel)
      if (known) return void Object.assign(known, { last: task, isShared: known.isShared || task !== known.first })
      const use = { first: task, last: task, isShared: false }
      writers.set(channel, use)
      const emit = channel.emit
      channel.emit = (/** @type {string} */ name, /** @type {any[]} */ ...values) => {
        const run = () => Reflect.apply(emit, channel, [name, ...values])
        const owner = currentTask()
        const isInput = name === 'message' || name === 'data' || name === 'readable'
        if (!isInput || (owner === use.first && !use.isShared)) return run()
        return current.run(new SharedChannel(owner, use.last), run)
      }
      return undefined
    }
    /** @param {any} prototype @param {string} method */
    const watch = (prototype, method) => {
      const original = prototype[method]
      prototype[method] = function write(/** @type {any[]} */ ...values) {
        const task = currentTask()
        // Node.js gives a reused HTTP connection the context of its new request
        if (task?.state === 'open' && !this._httpMessage) {
          task.usesThread ||= this instanceof Worker
          wrote(this, task)
        }
        return Reflect.apply(original, this, values)
      }
    }
    watch(Worker.prototype, 'postMessage')
    watch(Socket.prototype, 'write')
  }
}

function currentTask() {
  const origin = current.getStore()
  return origin instanceof Task ? origin : undefined
}

/** Runs code of the shim, which must not count as activity of a task. @template T @param {() => T} run */
function outside(run) {
  return current.run(undefined, run)
}

/** Reports success to the app for a message that is not sent now. @param {any[]} rest */
function accepted(rest) {
  const callback = rest.at(-1)
  if (typeof callback === 'function') outside(() => setImmediate(() => callback(null)))
  return true
}

/** Resolves once the app's main module has run. Unlike a CommonJS module, an ES module loads while timers fire. */
async function loaded() {
  const isESModule = process.mainModule === undefined
  if (isESModule) await import(pathToFileURL(process.argv[1] ?? '').href)
}

/** Ends the app together with its children after the peer has closed the channel. */
function endGroup() {
  for (const signal of heldSignals) process.off(signal, ignore)
  if (process.platform === 'win32') return process.exit()
  setTimeout(() => process.kill(-process.pid, 'SIGKILL'), endMs)
  return process.kill(-process.pid, 'SIGTERM')
}

/**
 * An app that computes never sees its channel close, so a thread watches the peer. Windows ends the app by itself.
 *
 * @param {number} peer
 */
function endWithPeer(peer) {
  // without --allow-worker, only the closed channel ends the app
  if (process.platform === 'win32' || process.permission?.has('worker') === false) return
  const kill = `setTimeout(() => process.kill(-process.pid, 'SIGKILL'), ${endMs})`
  const code = `setInterval(() => process.ppid === ${peer} || ${kill}, 500)`
  new Worker(code, { eval: true, execArgv: [], env: {} }).on('error', ignore).unref()
}

function ignore() {}

/** @param {unknown} message @returns {message is Order} */
function isOrder(message) {
  return typeof message === 'object' && message !== null && '$telepathine' in message
}

// processes that the app forks must not load the shim: their parent is the app, which cannot read its messages
process.execArgv.splice(0, 2)

if (process.send) {
  const settings = JSON.parse(process.env['TELEPATHINE_SHIM'] ?? '{}')
  delete process.env['TELEPATHINE_SHIM']
  install(process.send.bind(process), settings)
}
