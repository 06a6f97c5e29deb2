/** Tests exported handlers, and when an app is ready for tasks. */
import { existsSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import t from 'tap'
import { until } from '../../fixtures/until.js'
import { tempFolder } from '../fixtures/archive.js'
import { running } from '../fixtures/runners.js'

t.jobs = 2

const double = 'async (n) => 2 * n'
for (const [form, program, file] of [
  ['export default', `await 0; export default ${double}`, 'w.mjs'],
  ['a .js module with no declared type', `await 0; export default ${double}`, 'w.js'],
  ['module.exports', `const text = "process.on('message')"; module.exports = ${double}`, 'w.cjs'],
  [
    'a module that is still initializing',
    `let by; setTimeout(() => (by = 2), 100); module.exports = (n) => by * n`,
    'w.cjs',
  ],
  ['exports.default', `exports.__esModule = true; exports.default = ${double}`, 'w.cjs'],
] as const) {
  t.test(`a handler in ${form} serves calls and streams`, async (t) => {
    const { ask } = await running(t, program, {}, file)
    t.strictSame(await Promise.all([ask(1), ask(2, { streams: true })]), [2, [4]])
  })
}

t.test('an exported handler runs without patched built-ins, and an error fails only its own task', async (t) => {
  const { ask, runner } = await running(
    t,
    `const { write } = require('net').Socket.prototype
    const ways = {
      throws: () => Promise.reject(Object.assign(new RangeError('too far'), { code: 'FAR' })),
      bigint: () => 1n,
      nothing: () => {},
      isPlain: async () => write === require('net').Socket.prototype.write &&
        Reflect.ownKeys(Promise.resolve()).length === 0,
    }
    module.exports = (way) => ways[way]()`,
  )
  const { pid } = runner
  const options = { streams: false, signal: new AbortController().signal, emit: async () => undefined }
  await t.rejects(runner.run('throws', options), { name: 'RangeError', message: 'too far', code: 'FAR' })
  t.match(await ask('bigint'), /BigInt/)
  t.equal(await ask('nothing'), undefined)
  t.equal(await ask('isPlain'), true)
  t.equal(runner.pid, pid)
})

t.test('a generator handler streams with backpressure, and is closed when the caller aborts', async (t) => {
  const { ask, runner, printed } = await running(
    t,
    `let count = 0
    function* counting(to) {
      try { for (count = 0; count < to;) yield ++count } finally { console.log('ended', to) }
    }
    module.exports = (to) => to === 'count' ? count : counting(to)`,
  )
  t.equal(((await ask(100, { streams: true })) as unknown[]).length, 100)
  t.match(await ask(7), /produced 7 values/)
  const gone = new AbortController()
  let isAsked = false
  const emit = () => new Promise<void>(() => (isAsked = true))
  const stream = runner.run(1e9, { streams: true, signal: gone.signal, emit })
  await until(() => isAsked)
  t.equal(await ask('count'), 16)
  gone.abort()
  await t.rejects(stream, { code: 'ERR_ABORTED' })
  await until(() => printed.length === 3)
  t.strictSame(printed, ['ended 100', 'ended 7', 'ended 1000000000'])
})

const listen = `process.on('message', () => process.send('listener'))`
const greeted = `const server = require('net').createServer((socket) => setTimeout(() => socket.write('hi'), 100))
  server.listen(0, '127.0.0.1', () => require('net').connect(server.address().port, '127.0.0.1').on('data', start))`
for (const [when, wait] of [
  ['immediately', 'start()'],
  ['after a timer', 'setTimeout(start, 100)'],
  ['after six seconds', 'setTimeout(start, 6000)'],
  [
    'after removing all listeners',
    'setInterval(() => {}, 1000); setTimeout(() => (process.removeAllListeners(), start()), 100)',
  ],
  ['and has a getter that throws', `Object.defineProperty(module.exports, 'default', { get() { throw 1 } }); start()`],
  ['after a server greeting', greeted],
  ['after a dynamic import', `setTimeout(() => import('./late.mjs'), 100)`],
  ['after the beforeExit event', `process.once('beforeExit', () => setTimeout(start, 100))`],
]) {
  t.test(`prefers a message listener to an exported function if the module adds the listener ${when}`, async (t) => {
    const others = { 'node_modules/kit/index.js': listen, 'late.mjs': listen }
    const program = `const start = () => require('kit'); module.exports = async (input, context) => 'export'; ${wait}`
    const { ask, runner } = await running(t, program, {}, 'w.cjs', others)
    t.strictSame([await ask(0), runner.notice], ['listener', undefined])
  })
}

for (const [form, program, file] of [
  ['an ES module', `export default ${double}; export const telepathine = 'handler'`, 'w.mjs'],
  ['CommonJS', `module.exports = ${double}; module.exports.telepathine = 'handler'`, 'w.cjs'],
] as const) {
  t.test(`a declared handler in ${form} is used even if there are open handles and a listener`, async (t) => {
    const { ask } = await running(t, `setInterval(() => {}, 1000); ${listen}; ${program}`, {}, file)
    t.equal(await ask(1), 2)
  })
}

t.test('restarts an app that exits after a once() listener, and never calls its exported function', async (t) => {
  const program = `module.exports = (n) => 'export'; process.once('message', () => process.send('listener'))`
  const { ask, runner } = await running(t, program)
  const { pid } = runner
  t.equal(await ask(0), 'listener')
  await until(() => runner.pid !== pid)
  t.equal(await ask(0), 'listener')
})

t.test('an app with open handles gets no tasks unless its export is declared as the handler', async (t) => {
  const { runner, printed } = await running(t, `setInterval(() => {}, 1000); exports.default = function work(n) {}`)
  t.notOk(runner.acceptsTasks)
  t.match([runner.notice, ...printed], [/telepathine = 'handler'/, /telepathine = 'handler'/])
})

for (const [what, program, message] of [
  ['its main function', 'module.exports = async function main() {}', /exit code 0; .*telepathine = 'handler'/],
  ['an Express app', 'module.exports = (request, response, next) => {}', /exit code 0/],
  ['a class', 'module.exports = class { constructor(options) {} }', /exit code 0\)/],
  ['a function, sets an exit code', `module.exports = ${double}; process.exitCode = 3`, /exit code 3\)/],
] as const) {
  t.test(`an app fails to start if it exports ${what} and then exits`, async (t) => {
    await t.rejects(running(t, program), { code: 'ERR_DRAINING', message })
  })
}

t.test("isOutdated() is true once an app starts a thread, whose loaded modules can't be tracked", async (t) => {
  const { ask, runner } = await running(
    t,
    `module.exports = () => void new (require('worker_threads').Worker)('', { eval: true })`,
  )
  t.notOk(await runner.isOutdated())
  await ask(0)
  t.ok(await runner.isOutdated())
})

t.test('a message listener receives tasks only after its module has finished loading', async (t) => {
  const program = `let state = 'early'
    process.on('message', () => process.send(state))
    state = await new Promise((resolve) => setTimeout(resolve, 300, 'connected'))`
  t.equal(await (await running(t, program, {}, 'w.mjs')).ask(0), 'connected')
})

t.test('a message listener gets tasks despite an endless top-level await', async (t) => {
  // `performance.now()` runs 100 times faster in the app's first process, and is frozen after the restart.
  const program = `const now = performance.now.bind(performance)
    const fs = await import('node:fs')
    const pace = fs.existsSync('ran') ? 0 : 100
    fs.writeFileSync('ran', '')
    performance.now = () => pace * now()
    ${listen}
    for (;;) await new Promise((resolve) => setTimeout(resolve, 10))`
  const { ask, printed, runner } = await running(t, program, {}, 'w.mjs')
  t.equal(await ask(0), 'listener')
  t.match(printed, [/add the listener last/])
  const { pid } = runner
  process.kill(pid as number, 'SIGKILL')
  await until(() => runner.pid !== pid)
  t.equal(await ask(0), 'listener')
})

t.test('a module that only waits in a top-level await receives its tasks', async (t) => {
  const program = `process.on('message', (id) => process.send(id)); await new Promise(() => {})`
  const { ask } = await running(t, program, {}, 'w.mjs')
  t.strictSame([await ask('a'), await ask('b')], ['a', 'b'])
})

t.test("cancelling a task during a slow start doesn't restart the process", async (t) => {
  const { ask, runner } = await running(
    t,
    `setInterval(() => {}, 1000)
    process.on('SIGUSR2', () => process.on('message', () => process.send(process.pid)))`,
  )
  t.notOk(runner.acceptsTasks)
  const { pid = 0 } = runner
  t.match(await ask(0, { signal: AbortSignal.timeout(1) }), /gave up/)
  process.kill(pid, 'SIGUSR2')
  t.equal(await ask(0), pid)
})

/**
 * Source that blocks the event loop until the file named by the task exists, then returns the number of tasks run so
 * far.
 */
const blocking = `let count = 0
async function block(file) {
  while (!require('fs').existsSync(file)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5)
  return ++count
}`

for (const [form, program] of [
  ['a handler', 'module.exports = block'],
  ['a listener', "process.on('message', async (file) => process.send(await block(file)))"],
]) {
  t.test(`a response from ${form} isn't delayed by later tasks that block the event loop`, async (t) => {
    const [{ ask }, folder] = [await running(t, `${blocking}\n${program}`), await tempFolder(t)]
    await ask(folder)
    const files = ['a', 'b', 'c'].map((name) => join(folder, name))
    const answers = files.map((file) => ask(file))
    for (const [at, file] of files.entries()) {
      await writeFile(file, '')
      t.equal(await answers[at], at + 2)
    }
  })
}

t.test('a handler skips queued tasks that were cancelled while its event loop was blocked', async (t) => {
  const [{ ask }, folder] = [await running(t, `${blocking}\nmodule.exports = block`), await tempFolder(t)]
  await ask(folder)
  const first = ask(join(folder, 'free'))
  const gone = new AbortController()
  const backlog = Array.from({ length: 8 }, () => ask(folder, { signal: gone.signal }))
  await setImmediate()
  gone.abort()
  await Promise.all(backlog)
  await writeFile(join(folder, 'free'), '')
  await first
  t.equal(await ask(folder), 3)
})

/** Like `blocking`, but first creates `<file>.started` to show that the task has started. */
const announcing = `${blocking}
const run = ({ file }) => (require('fs').writeFileSync(file + '.started', ''), block(file))`

for (const [form, program] of [
  ['a handler', 'module.exports = run'],
  ['a listener', "process.on('message', async (task) => process.send(await run(task)))"],
]) {
  for (const bytes of [0, 2_000_000]) {
    t.test(`${form} skips cancelled tasks of ${bytes} bytes at any position in the queue`, async (t) => {
      const [{ ask }, folder] = [await running(t, `${announcing}\n${program}`), await tempFolder(t)]
      const gone = new AbortController()
      const send = (name: string, signal?: AbortSignal) =>
        ask({ file: join(folder, name), padding: 'x'.repeat(bytes) }, signal && { signal })
      const hasStarted = (name: string) => existsSync(join(folder, `${name}.started`))
      for (const name of ['next', 'kept', 'last']) await writeFile(join(folder, name), '')
      const answers = [send('first')]
      await until(() => hasStarted('first'))
      answers.push(send('second'), send('next', gone.signal), send('kept'), send('last', gone.signal))
      await writeFile(join(folder, 'first'), '')
      await until(() => hasStarted('second'))
      gone.abort()
      await writeFile(join(folder, 'second'), '')
      t.match(await Promise.all(answers), [1, 2, /gave up/, 3, /gave up/])
      t.equal(await send('kept'), 4)
      t.strictSame(['next', 'last'].filter(hasStarted), [])
    })
  }
}
