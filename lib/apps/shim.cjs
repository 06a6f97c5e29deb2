// @ts-check
/**
 * Preloaded into an app's process (`node --require`). Reports the start-up to the peer, and passes tasks to the app:
 * to the handler that it exports, or to its listener for messages. It is one file, because the package copies it.
 */
'use strict'

const { AsyncLocalStorage, AsyncResource, createHook } = require('node:async_hooks')
const { existsSync, readFileSync } = require('node:fs')
const { fileURLToPath, pathToFileURL } = require('node:url')
const { Worker } = require('node:worker_threads')

/**
 * @typedef {{ $telepathine: 'task', id: number, streams: boolean, input: unknown }} TaskOrder
 * @typedef {TaskOrder | { $telepathine: 'cancel' | 'forget' | 'more' | 'flush' | 'sources', id: number }} Order
 * @typedef {object} Task a task of a listener
 * @property {number} id
 * @property {boolean} streams
 * @property {'open' | 'done' | 'cancelled'} state
 * @property {AbortController} gone
 * @property {boolean} [isNamed] whether the app answers it through `forTask()`
 * @property {boolean} [hasSent] whether the app has sent a message in its context
 * @property {boolean} [usesThread]
 * @typedef {{ writers: Set<Task>, last: Task }} Channel a thread, socket or child process to which tasks write
 * @typedef {{ task: Task | undefined, channel?: Channel }} Origin the context of a message, and the input that began it
 * @typedef {{ value: unknown, isEnd: boolean }} Message
 */

/** An app without a handler or listener counts as started after this time. */
const settleMs = 1_000
/** Longest wait for a listener that the app's code has, and for the top level of a module that listens. */
const startUpMs = 50_000
/** The same for a top level that has an endless loop, and so may never finish. */
const loopingMs = 10_000
/** Time for the app to end after its peer has closed the channel, or has died. */
const endMs = 2_000
/** Values that a generator may be ahead of its caller. */
const aheadMax = 16
/** With one task at a time: the time that a task has to answer by itself, after a message from another context. */
const holdMs = 2_000
/** Limit for the messages that are held back, and for the operations that are followed, for each task. */
const countMax = 10_000
/** Kinds of asynchronous resources that call back once. */
const singleUse = /^(PROMISE|TickObject|Microtask|FSREQCALLBACK|(?!HTTP).*REQUEST|.*(REQ|WRITE|CONNECT|QUERY)WRAP)$/
/** Service managers send these to all processes at once. The app receives them only after its tasks. */
const heldSignals = ['SIGTERM', 'SIGINT']

/** @type {{ peer: number, isSerial: boolean, isJSON: boolean, stopFile: string }} */
const settings = JSON.parse(process.env['TELEPATHINE_SHIM'] ?? '{}')
const sendRaw = /** @type {(...values: any[]) => boolean} */ (process.send?.bind(process))
/** @type {AsyncLocalStorage<Origin | undefined>} */
const current = new AsyncLocalStorage()
const emit = process.emit
/** The exported handler. @type {Function | undefined} */
let handler
/** The uncaught error that was reported last. @type {unknown} */
let reported
/** Whether the app has started a thread, whose modules are not known here. */
let hasThreads = false

function install() {
  /** @param {any} name @param {any[]} values */
  process.emit = function emitOrReceive(name, ...values) {
    if (name === 'internalMessage' && values[0]?.$telepathine) return receive(values[0]), true
    if (heldSignals.includes(name) && process.connected) return true
    const hadListeners = Reflect.apply(emit, process, [name, ...values])
    if (name === 'disconnect') endGroup()
    return hadListeners
  }
  post('loading')
  endWithPeer()
  // without a listener the signal would end the process
  for (const signal of heldSignals) process.on(signal, ignore)
  process.on('uncaughtExceptionMonitor', (error) => report(current.getStore(), error))
  const send = sender((value, rest) => route({ value, isEnd: false }, rest))
  process.send = Object.defineProperties(send, {
    end: { value: (/** @type {unknown} */ value) => void route({ value, isEnd: true }, [ignore]) },
    signal: { get: () => current.getStore()?.task?.gone.signal },
    news: { value: sender((value, rest) => publish({ value, isEnd: false }, rest)) },
    forTask: { value: forTask },
  })
  // the event of the shim's own thread comes first
  process.nextTick(() => process.once('worker', () => (hasThreads = true)))
  setImmediate(startUp)
}

/** Reports `ready` once the main module has run and the app takes tasks, and `started` if it takes none so far. */
function startUp() {
  const file = process.mainModule?.filename ?? process.argv[1] ?? ''
  const isLooping = /\b(while\s*\((true|1|!)|for\s*(\(\s*;\s*;|await))|Promise\(\(\)\s*=>/.test(codeOf(file))
  const readyAt = performance.now() + (isLooping ? loopingMs : startUpMs)
  let hasLoaded = false
  const check = () => {
    if (!isListening()) return
    if (!hasLoaded && performance.now() < readyAt && isLoading()) setTimeout(check, 50).unref()
    else serve(false)
  }
  process.on('newListener', (name) => name === 'message' && current.run(undefined, () => setImmediate(check)))
  const serveExport = () => isListening() || serve(true)
  const loading = process.mainModule ? Promise.resolve([process.mainModule.exports]) : importDefault(file)
  // a module that fails while it loads rejects, and its error ends the process
  loading.then(([exported]) => {
    hasLoaded = true
    setTimeout(() => post('started'), settleMs).unref()
    handler = [exported, exported?.default].find((each) => typeof each === 'function' && !/^class\b/.test(`${each}`))
    if (isListening() || !handler) check()
    else if (!callsItself(file, handler.name) && !(loadedFiles() ?? [file]).some(mayListen)) serve(true)
    else {
      process.once('beforeExit', serveExport)
      setTimeout(serveExport, startUpMs).unref()
    }
  }, ignore)
  setImmediate(check)
}

/** @param {string} file */
async function importDefault(file) {
  return [(await import(pathToFileURL(file).href)).default]
}

/** With only its three pipes left, a module can await nothing but a message. */
function isLoading() {
  void [process.stdout, process.stderr]
  return process.getActiveResourcesInfo().some((type, index) => type !== 'PipeWrap' || index >= 3)
}

/** An app may export a function for another purpose, and listen after its start-up. @param {string} file */
function mayListen(file) {
  const code = file.replace(process.cwd(), '').includes('node_modules') ? '' : codeOf(file)
  const renames = /[=(,]\s*process\s*[,;)\n]|\b(?!process\b)\w+\s*(from|=\s*require\()\s*['"](node:)?process['"]/
  const hasAlias = renames.test(code)
  if (/\bprocess\.(on|once|addListener)\(\s*\w/.test(code) && /['"`]message['"`]/.test(code)) return true
  return (hasAlias ? /[(,]\s*['"`]message['"`]/ : /\bprocess\s*\??\.\s*\w+(\?\.)?\(\s*['"`]message['"`]/).test(code)
}

/** A module that calls its export without a task is a program. @param {string} file @param {string} name */
function callsItself(file, name) {
  return /^\w+$/.test(name) && new RegExp(`(?<!function[\\s*]*|[.\\w])${name}\\(\\)(?!\\s*\\{)`).test(codeOf(file))
}

/** The text of a module without its comments. @param {string} file */
function codeOf(file) {
  return existsSync(file) ? readFileSync(file, 'utf8').replace(/^[ \t]*(\/\/|\/?\*).*|[ \t]\/\/.*/gm, '') : ''
}

/** @param {boolean} isExported a listener keeps the process alive, but a handler does not */
function serve(isExported) {
  if (isExported) process.channel?.ref()
  post('ready')
  for (const order of unheard.values()) if (!isStopped()) deliver(order)
}

/** The peer creates this file to stop the app. An order would wait in the channel behind the tasks that it must stop. */
function isStopped() {
  return process.permission?.has('fs.read', settings.stopFile) !== false && existsSync(settings.stopFile)
}

function isListening() {
  return process.listenerCount('message') > 0
}

/** @param {Order} order */
function receive(order) {
  const { $telepathine: kind, id } = order
  if (kind === 'task' && isStopped()) return undefined
  if (kind === 'task') return isListening() || !handler || hasTracking ? deliver(order) : void call(handler, order)
  if (kind === 'flush') return post('flushed')
  if (kind === 'sources') return post('sources', { files: hasThreads ? undefined : loadedFiles() })
  const running = calls.get(id)
  if (kind === 'more') return running?.more()
  if (!running) return cancel(id, kind === 'forget')
  running.gone.abort()
  running.more()
  // with one task at a time, the next one waits until the handler has returned
  return settings.isSerial || post('dropped', { id })
}

// ---- An exported handler: the answer is its return value.

/** @type {Map<number, { gone: AbortController, more: () => void }>} */
const calls = new Map()

/** @param {Function} run @param {TaskOrder} order */
async function call(run, { id, streams, input }) {
  const gone = new AbortController()
  let [ahead, resume] = [0, ignore]
  calls.set(id, { gone, more: () => (ahead--, resume()) })
  try {
    const result = await run(input, { signal: gone.signal })
    const isStream = result?.[Symbol.asyncIterator] || result?.[Symbol.toStringTag] === 'Generator'
    const values = isStream ? (result[Symbol.asyncIterator]?.() ?? result) : [result].filter(isDefined).values()
    let step = await values.next()
    try {
      for (; !step.done && !gone.signal.aborted; step = await values.next()) {
        if (!streams) break
        post('yielded', { id, value: step.value })
        if (++ahead >= aheadMax) await new Promise((resolve) => (resume = () => resolve(undefined)))
      }
    } finally {
      if (!step.done) await values.return?.()
    }
    if (!gone.signal.aborted) post('end', { id, value: step.value })
  } catch (error) {
    if (!gone.signal.aborted) post('failed', { id, ...describe(error) })
  }
  calls.delete(id)
  if (gone.signal.aborted && settings.isSerial) post('dropped', { id })
}

// ---- A listener: a message answers the task in whose asynchronous context it is sent.

/** Bounded by the app's concurrency. @type {Map<number, Task>} */
const open = new Map()
/** Tasks that arrived while the app had no listener. @type {Map<number, TaskOrder>} */
const unheard = new Map()
/** Messages that may not be the answers of a task, and the rivals that may own them. */
const held = /** @type {Map<Task, { messages: Message[], rivals: Set<Task>, since: number }>} */ (new Map())
let hasTracking = false
/** What an app with one task at a time has shown. `owed`: a cancelled task whose answer may still come. */
/** @type {{ sendsNews?: boolean, answersElsewhere?: boolean, keepsContext?: boolean, owed?: Task | undefined }} */
const serial = {}

/** @param {TaskOrder} order */
function deliver(order) {
  const { id, streams, input } = order
  unheard.set(id, order)
  if (!isListening()) return
  unheard.delete(id)
  if (!hasTracking) followChannels()
  hasTracking = true
  /** @type {Task} */
  const task = { id, streams, state: 'open', gone: new AbortController() }
  open.set(id, task)
  if (settings.isSerial) operations.follow(task)
  try {
    current.run({ task }, () => Reflect.apply(emit, process, ['message', input, undefined]))
  } catch (error) {
    report({ task }, error)
    throw error
  }
}

/** Returns a function like `process.send` that answers the present task, wherever it is called. */
function forTask() {
  const { task } = current.getStore() ?? {}
  if (!task) throw new Error('process.send.forTask() must be called in the listener of the event message')
  task.isNamed = true
  const reply = sender((value, rest) => answer(task, { value, isEnd: false }, rest))
  const end = (/** @type {unknown} */ value) => void answer(task, { value, isEnd: true })
  return Object.assign(reply, { end, signal: task.gone.signal })
}

/** Finds the task of a message from `process.send`. @param {Message} message @param {any[]} rest */
function route(message, rest) {
  const { task, channel } = current.getStore() ?? {}
  if (task?.state === 'open' && !(channel && task.isNamed)) {
    task.hasSent = true
    serial.keepsContext = true
    if (settings.isSerial) return publishHeld(task), answer(task, message, rest)
    // the input of a shared channel has the context of the task that opened it, whichever task it is for
    const rivals = [...(channel?.writers ?? [])].filter((each) => each !== task && mayOwn(each))
    return rivals.length > 0 || held.has(task) ? hold(task, message, rest, rivals) : answer(task, message, rest)
  }
  const late = serial.owed ?? (task?.state === 'cancelled' && !channel ? task : undefined)
  if (late) return answer(late, message, rest)
  const [only] = settings.isSerial ? open.values() : []
  if (!only || only.isNamed || (task && !channel && only.hasSent)) {
    serial.sendsNews ||= hasTracking && !message.isEnd
    return publish(message, rest)
  }
  const isCertain = channel?.last === only || (serial.answersElsewhere && !serial.sendsNews) || !operations.isBusy()
  if (isCertain) return release(only), answer(only, message, rest)
  if (!held.has(only)) current.run(undefined, () => setImmediate(() => awaitOwnAnswer(only)))
  else if (!only.streams && !message.isEnd) serial.sendsNews = true
  return hold(only, message, rest, [])
}

/** Sends a message whose task is known. @param {Task} task @param {Message} message @param {any[]} rest */
function answer(task, message, rest = [ignore]) {
  if (task.state === 'done') return publish(message, rest)
  const { value, isEnd } = message
  const isOpen = task.state === 'open'
  if (!isOpen && task.streams && !isEnd) post('late')
  const result = isOpen ? transmit(isEnd ? 'end' : 'answer', { id: task.id, value }, rest) : accepted(rest)
  if (task.streams && !isEnd) return result
  if (task === serial.owed) acknowledge(task.id)
  close(task, 'done')
  return result
}

/** @param {Message} message @param {any[]} rest */
function publish({ value, isEnd }, rest = [ignore]) {
  return isEnd || transmit('news', { value }, rest)
}

/** Whether a task that wrote to a channel may be waiting for its input. @param {Task} task */
function mayOwn(task) {
  return task.state !== 'done' && !task.isNamed && !task.hasSent
}

/** @param {Task} task @param {Message} message @param {any[]} rest @param {Task[]} rivals */
function hold(task, { value, isEnd }, rest, rivals) {
  const doubt = held.get(task) ?? { messages: [], rivals: new Set(), since: performance.now() }
  if (!held.has(task) && task.streams) post('held', { id: task.id })
  held.set(task, doubt)
  for (const rival of rivals) doubt.rivals.add(rival)
  // more than one task's answer, while a rival has none, shows that the context works for both
  const isSurplus = task.streams ? doubt.messages.at(-1)?.isEnd : doubt.messages.length > 0 && !isEnd
  // the app may change the value once `send` has returned
  const copy = settings.isJSON ? JSON.parse(JSON.stringify({ value })) : cloneOf({ value })
  if (doubt.messages.push({ value: copy.value, isEnd }) > countMax && settings.isSerial) publishHeld(task)
  else if (!settings.isSerial && (isSurplus || doubt.messages.length > countMax)) fail([task, ...doubt.rivals])
  else if (rivals.some(({ state }) => state === 'cancelled')) fail([task])
  return accepted(rest)
}

/** With one task at a time: held messages are the answers, unless the task answers by itself. @param {Task} task */
function awaitOwnAnswer(task) {
  const { since } = held.get(task) ?? {}
  if (since === undefined) return
  const isOverdue = !serial.sendsNews && performance.now() - since > holdMs
  serial.answersElsewhere ||= isOverdue
  if (operations.isBusy() && !isOverdue) setTimeout(() => awaitOwnAnswer(task), 5)
  else release(task)
}

/** Sends the held messages of a task as its answers. @param {Task} task */
function release(task) {
  const { messages = [] } = held.get(task) ?? {}
  held.delete(task)
  for (const message of messages) answer(task, message)
}

/** @param {Task} task */
function publishHeld(task) {
  serial.sendsNews ||= held.has(task)
  for (const message of held.get(task)?.messages ?? []) publish(message)
  held.delete(task)
}

/** @param {Task[]} tasks */
function fail(tasks) {
  const failed = tasks.filter(({ state }) => state === 'open')
  for (const { id } of failed) post('uncertain', { id })
  // the input of the channel for these tasks may still come, so they remain rivals
  for (const task of failed) close(task, 'cancelled')
}

/** @param {number} id @param {boolean} isIdle whether a pause has ended the task's stream */
function cancel(id, isIdle) {
  const task = open.get(id)
  unheard.delete(id)
  const mayAnswerElsewhere = !serial.keepsContext || task?.usesThread || !operations.isBusy()
  if (task && settings.isSerial && !isIdle && !task.isNamed && mayAnswerElsewhere) serial.owed = task
  else if (!isIdle) acknowledge(id)
  if (task) close(task, isIdle ? 'done' : 'cancelled')
  task?.gone.abort()
}

/** Also shows the peer that the app is not stuck in a loop. @param {number} id */
function acknowledge(id) {
  if (serial.owed?.id === id) serial.owed = undefined
  post('dropped', { id })
}

/** @param {Task} task @param {'done' | 'cancelled'} state */
function close(task, state) {
  task.state = state
  open.delete(task.id)
  held.delete(task)
  for (const [other, { rivals }] of held) {
    if (!rivals.delete(task)) continue
    if (state === 'cancelled' && !task.hasSent) fail([other])
    else if (rivals.size === 0) release(other)
  }
}

/** With one task at a time: the asynchronous operations that the running task has begun. */
const operations = {
  /** A timer or handle, or undefined for an operation that calls back once. @type {Map<number, any>} */
  pending: new Map(),
  count: 0,
  /** @type {Task | undefined} */
  task: undefined,
  hook: createHook({
    init(id, type, _, resource) {
      if (!operations.task || current.getStore()?.task !== operations.task) return
      if (type === 'FSREQPROMISE' || type.startsWith('FILEHANDLE')) return
      operations.pending.set(id, singleUse.test(type) ? undefined : resource)
      // following every promise of a long task would triple its cost
      if (++operations.count === countMax) operations.hook.disable()
    },
    after: (id) => void (operations.pending.get(id) ?? operations.pending.delete(id)),
    promiseResolve: (id) => void operations.pending.delete(id),
  }),
  /** @param {Task} task */
  follow(task) {
    Object.assign(this, { task, count: 0, pending: new Map() }).hook.enable()
  },
  isBusy() {
    return this.count >= countMax || [...this.pending.values()].some((each) => each?._destroyed !== true)
  },
}

/** Notes which tasks write to a thread, socket or child process, and marks the context of its input. */
function followChannels() {
  /** @type {WeakMap<object, Channel>} */
  const channels = new WeakMap()
  /** The output of a child process, by its input. @type {WeakMap<object, object>} */
  const outputs = new WeakMap()
  /** @param {any} source @param {Task} task */
  const wrote = (source, task) => {
    const channel = channels.get(source) ?? { writers: new Set(), last: task }
    for (const each of channel.writers) {
      if (mayOwn(each) && channel.writers.size <= countMax) break
      channel.writers.delete(each)
    }
    channel.writers.add((channel.last = task))
    if (channels.has(source)) return
    channels.set(source, channel)
    const { emit: original } = source
    source.emit = (/** @type {string} */ name, /** @type {any[]} */ ...values) => {
      const run = () => Reflect.apply(original, source, [name, ...values])
      const owner = current.getStore()?.task
      const isShared = owner !== channel.last || channel.writers.size > 1
      return isShared && /^(message|data|readable)$/.test(name) ? current.run({ task: owner, channel }, run) : run()
    }
  }
  /** @param {any} target @param {string} method @param {(self: any) => void} noted */
  const after = (target, method, noted) => {
    const original = target[method]
    target[method] = function followed(/** @type {any[]} */ ...values) {
      const result = Reflect.apply(original, this, values)
      return noted(this), result
    }
  }
  const note = (/** @type {any} */ source) => {
    const { task } = current.getStore() ?? {}
    // Node.js gives a reused HTTP connection the context of its new request
    if (task?.state !== 'open' || source._httpMessage || source._isStdio) return
    task.usesThread ||= source instanceof Worker
    wrote(outputs.get(source) ?? source, task)
  }
  after(Worker.prototype, 'postMessage', note)
  after(require('node:net').Socket.prototype, 'write', note)
  after(require('node:child_process').ChildProcess.prototype, 'spawn', (child) => {
    if (child.send) after(child, 'send', note)
    if (child.stdin && child.stdout) outputs.set(child.stdin, child.stdout)
  })
  // created on first use, they would count as operations of the first task that prints
  void [process.stdout, process.stderr]
}

// ---- The process and its peer.

/** @param {string} kind @param {object} fields @param {any[]} rest further arguments of `process.send` */
function transmit(kind, fields, rest) {
  return current.run(undefined, () => sendRaw({ $telepathine: kind, ...fields }, ...rest))
}

/** @param {string} kind */
function post(kind, fields = {}) {
  return process.connected && transmit(kind, fields, [ignore])
}

/** Returns a function with the arguments of `process.send`. @param {(value: unknown, rest: any[]) => boolean} send */
function sender(send) {
  return (/** @type {any} */ message, /** @type {any[]} */ ...rest) => {
    // the original function throws its own error for a missing message
    if (message === undefined) return sendRaw(message, ...rest)
    return send(message, rest.map((each) => (typeof each === 'function' ? AsyncResource.bind(each) : each)))
  }
}

/** Reports success to the app for a message that is not sent now. @param {any[]} rest */
function accepted(rest) {
  const callback = rest.at(-1)
  if (typeof callback === 'function') current.run(undefined, () => setImmediate(() => callback(null)))
  return true
}

/** @param {Origin | undefined} origin @param {unknown} error */
function report(origin, error) {
  // an error that leaves the listener arrives a second time, without its task
  if (error !== reported) post('threw', { id: origin?.channel ? undefined : origin?.task?.id, ...describe(error) })
  reported = error
}

/** @param {any} error */
function describe(error) {
  const { name = 'Error', message = error, code } = Object(error)
  return { name: String(name), message: String(message), code: typeof code === 'string' ? code : undefined }
}

/** The modules that the app has loaded. Only the inspector lists ES modules. */
function loadedFiles() {
  const files = Object.keys(require.cache)
  try {
    const session = new (require('node:inspector').Session)()
    session.connect()
    session.on('Debugger.scriptParsed', ({ params: { url } }) => {
      if (url.startsWith('file:')) files.push(fileURLToPath(url))
    })
    session.post('Debugger.enable')
    session.disconnect()
    return files.filter((file) => file !== __filename)
  } catch {
    return undefined
  }
}

/** Ends the app together with its children after the peer has closed the channel. */
function endGroup() {
  for (const signal of heldSignals) process.off(signal, ignore)
  if (process.platform === 'win32') return process.exit()
  setTimeout(() => process.kill(-process.pid, 'SIGKILL'), endMs)
  return process.kill(-process.pid, 'SIGTERM')
}

/** An app that computes never sees its channel close, so a thread watches the peer. Windows ends the app by itself. */
function endWithPeer() {
  // without --allow-worker, only the closed channel ends the app
  if (process.platform === 'win32' || process.permission?.has('worker') === false) return
  const kill = `setTimeout(() => process.kill(-process.pid, 'SIGKILL'), ${endMs})`
  const code = `setInterval(() => process.ppid === ${settings.peer} || ${kill}, 500)`
  new Worker(code, { eval: true, execArgv: [], env: {} }).on('error', ignore).unref()
}

const cloneOf = (/** @type {object} */ value) => require('node:v8').deserialize(require('node:v8').serialize(value))
const isDefined = (/** @type {unknown} */ value) => value !== undefined
function ignore() {}

// processes that the app forks must not load the shim: their parent is the app, which cannot read its messages
process.execArgv.splice(0, 2)
delete process.env['TELEPATHINE_SHIM']
if (process.send) install()
