/** Tests that the tasks of a `message` listener take turns, and that none receives another's response. */
import t, { type Test } from 'tap'
import { until } from '../fixtures/until.js'
import { running } from './fixtures/runners.js'

t.jobs = 4

const uncertain = /zoo\/w sent a message that cannot be matched to a task: .*forTask\(\)/

/** Runs a listener with this body, after `prelude`. It prints the ID of each task that it receives. */
async function listening(t: Test, prelude: string, body: string, config = {}) {
  const program = `const sleep = require('timers/promises').setTimeout, send = process.send, waiting = []
    const flush = () => waiting.splice(0).forEach((id) => send(id))
    ${prelude}
    process.on('message', async (id) => { console.log(id); ${body} })`
  const app = await running(t, program, config)
  /** Starts a task, and cancels it once the listener has received it. */
  const abandon = async (id: string, streams = false): Promise<void> => {
    const gone = new AbortController()
    const result = app.ask(id, { streams, signal: gone.signal })
    await until(() => app.printed.includes(id))
    gone.abort()
    await result
  }
  return {
    ...app,
    abandon,
    askAll: (ids: string[], streams = false) => Promise.all(ids.map((id) => app.ask(id, { streams }))),
  }
}

const debounce = (ms: string) => `waiting.push(id); clearTimeout(globalThis.timer); timer = setTimeout(flush, ${ms})`

for (const [name, prelude, body] of [
  ['a debounce timer', '', debounce('50')],
  [
    'a rate limiter',
    `const limited = (run) => new Promise((resolve) => {
      if (waiting.push(() => resolve(run())) === 1) setTimeout(() => waiting.splice(0).forEach((go) => go()), 50)
    })`,
    `await limited(async () => send(await sleep(id === 'a' ? 50 : 0, id)))`,
  ],
  [
    'a callback pool',
    `let active = 0
    const next = () => {
      if (active === 2 || waiting.length === 0) return
      const id = waiting.shift()
      active++
      setTimeout(() => (active--, next(), send(id)), id === 'a' ? 90 : 20)
    }`,
    'waiting.push(id), next()',
  ],
] as const) {
  t.test(`tasks that share ${name} take turns, with one warning`, async (t) => {
    const { askAll, warnings } = await listening(t, prelude, body)
    t.strictSame(await askAll(['a', 'b', 'c', 'd']), ['a', 'b', 'c', 'd'])
    t.strictSame(warnings, ['ERR_OVERLOAD'])
  })
}

for (const [name, body] of [
  ['responds synchronously', 'send(id)'],
  ['calls forTask()', `if (waiting.push([id, send.forTask()]) === 3) for (const [id, reply] of waiting) reply(id)`],
] as const) {
  t.test(`a listener that ${name} causes no warning`, async (t) => {
    const { askAll, warnings } = await listening(t, '', body)
    t.strictSame([await askAll(['a', 'b', 'c']), warnings], [['a', 'b', 'c'], []])
  })
}

for (const [name, flushing] of [
  ['synchronously', 'flush()'],
  ['one after another', 'for (const each of waiting) send(await sleep(10, each))'],
  ['from separate timers', 'waiting.forEach((each, n) => setTimeout(send, 20 * n, each))'],
  ['with end()', 'waiting.forEach((each) => send.end(each))'],
  ['with send() and end()', 'waiting.forEach((each) => (send(each), send.end()))'],
] as const) {
  for (const streams of [false, true]) {
    t.test(`a ${streams ? 'stream' : 'call'} fails if it sends a batch of responses ${name}`, async (t) => {
      const { ask, runner } = await listening(t, '', `if (waiting.push(id) === 2) ${flushing}`)
      void ask('a', { streams })
      const chunks: unknown[] = []
      const options = {
        streams,
        signal: new AbortController().signal,
        emit: async (chunk: unknown) => void chunks.push(chunk),
      }
      await t.rejects(runner.run('b', options), { code: 'ERR_VALUE', message: uncertain })
      t.strictSame(chunks, [])
    })
  }
}

t.test("a cancelled task's late response doesn't reach the next task through a shared timer", async (t) => {
  const soon = await listening(
    t,
    '',
    `if (id === 'a') await require('events').once(send.signal, 'abort'); ${debounce('20')}`,
  )
  await soon.abandon('a')
  t.equal(await soon.ask('b'), 'b')
  const never = await listening(t, '', debounce(`id === 'a' ? 600_000 : 0`))
  await never.abandon('a')
  t.match(await never.ask('b'), uncertain)
})

t.test("a cancelled stream's messages don't reach a stream that restarts its timer", async (t) => {
  const { ask, abandon } = await listening(
    t,
    'let timer',
    `waiting.push(id); send(id); clearInterval(timer); timer = setInterval(() => waiting.forEach((id) => send(id)), 5)`,
  )
  await abandon('a', true)
  t.match(await ask('b', { streams: true }), uncertain)
})

t.test("an event listener that one task added doesn't respond to a task that emits the event", async (t) => {
  const { ask } = await listening(
    t,
    `const bus = new (require('events'))()`,
    `if (id === 'a') bus.on('change', () => send('for a')); else bus.emit('change'); send(id)`,
  )
  t.match([await ask('a'), await ask('b'), await ask('c', { streams: true })], ['a', uncertain, uncertain])
})

t.test("a call fails if it runs an open stream's callback", async (t) => {
  const { ask } = await listening(t, '', `flush(); waiting.push(id); send(id)`, { idleMS: 0 })
  void ask('a', { streams: true })
  t.match(await ask('b'), uncertain)
})

t.test("with concurrency 1, a thread's result isn't delivered to the task after its progress message", async (t) => {
  const code = `const port = require('worker_threads').parentPort
    let previous
    port.on('message', (id) => {
      if (previous) port.postMessage('result of ' + previous)
      port.postMessage('progress of ' + (previous = id))
    })`
  const thread = `const thread = new (require('worker_threads').Worker)(${JSON.stringify(code)}, { eval: true })
    thread.on('message', (text) => send(text))`
  const { ask, askAll } = await listening(t, thread, 'thread.postMessage(id)', { concurrency: 1 })
  t.match(await askAll(['a', 'b', 'c']), ['progress of a', uncertain, uncertain])
  t.match(
    await Promise.all([ask('d', { streams: true }), ask('e')]),
    [uncertain, uncertain],
    'nor after a failed stream',
  )
})

t.test('a task fails if it uses process.send() after forTask()', async (t) => {
  const { ask } = await listening(t, '', 'send.forTask(); send(await sleep(1, id))')
  t.match(await ask('a'), uncertain)
})

t.test("forTask() doesn't return an earlier task's reply function to code that a later task queued", async (t) => {
  const { ask } = await listening(
    t,
    '',
    `if (id === 'b') return waiting.push(() => send.forTask()(id))
    send.forTask()
    setInterval(() => waiting.shift()?.(), 1)`,
  )
  const first = ask('a')
  void ask('b')
  t.match(await first, uncertain)
})

for (const [name, work] of Object.entries({
  fetch: 'await (await fetch(url)).text()',
  'http.get': `require('http').get(url, (response) => response.resume())`,
  execFile: `require('child_process').execFile(process.execPath, ['-v'], () => {})`,
  zlib: `require('zlib').gzip(id, () => {})`,
  crypto: `require('crypto').randomBytes(8), require('crypto').pbkdf2(id, id, 1, 8, 'sha1', () => {})`,
  'file I/O': `await require('fs/promises').readFile(__filename), require('fs').createReadStream(__filename).resume()`,
  'a DNS lookup': `require('dns').lookup('127.0.0.1', () => {})`,
  'an unused promise': 'new Promise(() => {})',
  "an unref'd timer": 'setTimeout(() => {}, 600_000).unref()',
})) {
  t.test(`a task that sends nothing after ${name} doesn't block the next`, async (t) => {
    const { ask } = await listening(
      t,
      `const server = require('http').createServer((_, response) => response.end('text')).listen(0, '127.0.0.1')
      server.keepAliveTimeout = 600_000`,
      `const url = 'http://127.0.0.1:' + server.address().port
      if (id === 'silent') { ${work} } else send(id)`,
    )
    for (const id of ['a', 'b']) {
      void ask('silent')
      t.equal(await ask(id), id)
    }
  })
}

const rows = 'send(id + 1), send(await sleep(1, id + 2)), send.end()'

for (const [name, leftover] of Object.entries({
  'a timer': 'setTimeout(() => {}, 600_000)',
  'an interval': 'setInterval(() => {}, 100)',
  'a socket': `require('net').connect(server.address().port, '127.0.0.1')`,
})) {
  t.test(`a silent push or call that leaves ${name} doesn't block later tasks`, async (t) => {
    const server = `const server = require('net').createServer().listen(0, '127.0.0.1')`
    const { ask } = await listening(t, server, `if (id === 'silent') ${leftover}; else send(id)`)
    for (const isPush of [true, false]) {
      void ask('silent', { isPush })
      t.equal(await ask('a'), 'a')
    }
  })
}

t.test("a synchronous listener's interval doesn't block later tasks", async (t) => {
  const { ask } = await running(t, `process.on('message', (id) => id ? process.send(id) : setInterval(() => {}, 100))`)
  void ask(0)
  t.equal(await ask(1), 1)
})

t.test("once a push has used up its turn without responding, later ones don't delay calls", async (t) => {
  const program = `let hasFired = false
    process.on('message', (ms) => (ms ? setTimeout(() => (hasFired = true), ms) : process.send(hasFired)))`
  const { ask } = await running(t, program)
  for (const ms of [4_900, 900]) {
    void ask(ms, { isPush: true })
    t.equal(await ask(0), false)
  }
})

t.test("a silent push that leaves a lost race doesn't block later tasks", async (t) => {
  const { ask } = await listening(
    t,
    '',
    `if (id === 'a') send(id); else await Promise.race([sleep(1), sleep(600_000)])`,
  )
  void ask('silent', { isPush: true })
  t.equal(await ask('a'), 'a')
})

t.test("pushes don't wait for each other", async (t) => {
  const { ask, printed, warnings } = await listening(t, '', 'await sleep(600_000)')
  for (const id of ['a', 'b', 'c']) void ask(id, { isPush: true })
  await until(() => printed.length === 3)
  t.strictSame(warnings, [])
})

for (const [name, listener] of Object.entries({
  'a long timer': '(id) => setTimeout(process.send, id * 5_500, id)',
  'a timer that an async listener set': 'async (id) => void setTimeout(process.send, id * 2_000, id)',
  'an await that outlasts its async listener': 'async (id) => void shared.then(() => process.send(id))',
  "an await on another task's timer": 'async (id) => process.send(await shared.then(() => id))',
})) {
  t.test(`a task keeps its turn during ${name}`, async (t) => {
    const shared = `const shared = require('timers/promises').setTimeout(2_500)`
    const { ask } = await running(t, `${shared}; process.on('message', ${listener})`)
    t.strictSame(await Promise.all([ask(1), ask(0)]), [1, 0])
  })
}

t.test('once a task has responded after losing its turn, later tasks keep theirs for longer', async (t) => {
  const { askAll } = await listening(
    t,
    `const server = require('net').createServer((socket) => setTimeout(() => socket.end('x'), 1_800))
    server.listen(0, '127.0.0.1')`,
    `if (id === 'fast') return send(id)
    require('net').connect(server.address().port, '127.0.0.1').on('data', () => send(id))`,
  )
  t.match(await askAll(['a', 'fast']), [uncertain, 'fast'])
  t.strictSame(await askAll(['b', 'fast']), ['b', 'fast'])
})

t.test("a rejection that the app handles doesn't crash it, even if the listener returns the promise", async (t) => {
  const { ask } = await running(
    t,
    `process.on('message', (id) => {
      const failed = Promise.reject(new Error('handled'))
      failed.catch(() => setTimeout(process.send, 10, id))
      return failed
    })`,
  )
  t.equal(await ask('a'), 'a')
})

t.test('a task can wait for a later task if the process has nothing else to wait for', async (t) => {
  const { askAll } = await listening(
    t,
    '',
    `send(id === 'a' ? await new Promise((resolve) => waiting.push(resolve)) : (waiting[0]('from b'), id))`,
  )
  t.strictSame(await askAll(['a', 'b']), ['from b', 'b'])
})

for (const [name, work] of Object.entries({
  'stopped on its signal': `await require('events').once(send.signal, 'abort')`,
  'is still running': 'await sleep(600_000)',
})) {
  t.test(`a stream works after a cancelled task that ${name}`, async (t) => {
    const { ask, abandon } = await listening(t, '', `if (id === 'a') ${work}; else ${rows}`)
    await abandon('a')
    t.strictSame(await ask('b', { streams: true }), ['b1', 'b2'])
  })
}

t.test('a stream works after a silent push', async (t) => {
  const { ask } = await listening(t, '', `if (id !== 'a') ${rows}`)
  void ask('a', { isPush: true })
  t.strictSame(await ask('b', { streams: true }), ['b1', 'b2'])
})

t.test('a lazily created emitter serves every task', async (t) => {
  const { ask, askAll } = await listening(
    t,
    'let bus',
    `bus ??= new (require('events'))().on('row', (row) => send(row))
    bus.emit('row', await sleep(1, id))
    if (id === 'c') bus.emit('row', bus.on === bus.addListener), send.end()`,
  )
  t.strictSame(
    [await askAll(['a', 'b']), await ask('c', { streams: true })],
    [
      ['a', 'b'],
      ['c', true],
    ],
  )
})

t.test('the listener can call forTask() again after an await, but a callback that it queued cannot', async (t) => {
  const again = await listening(t, '', `send.forTask()(id + 1); await sleep(50); send.forTask()(id + 2)`, {
    idleMS: 500,
  })
  t.strictSame((await again.askAll(['a', 'b'], true)).flat(), ['a1', 'a2', 'b1', 'b2'])
  const { ask } = await listening(
    t,
    '',
    `send.forTask()
    if (id === 'b') return waiting.push(() => send.forTask()(id))
    for (;;) await sleep(1), waiting.shift()?.()`,
  )
  const first = ask('a')
  void ask('b')
  t.match(await first, uncertain)
})

t.test("process.send.end() after a reply doesn't fail the stream", async (t) => {
  const { askAll } = await listening(t, '', 'const reply = send.forTask(); reply(await sleep(50, id)); send.end()')
  t.strictSame(await askAll(['a', 'b'], true), [['a'], ['b']])
})

t.test('a call fails if it sends a slow batch while an earlier caller is waiting', async (t) => {
  const { ask } = await listening(t, '', 'if (waiting.push(id) === 2) for (id of waiting) send(id), await sleep(1_500)')
  void ask('a')
  t.match(await ask('b'), uncertain)
})

t.test("once a call has run an open stream's callback, a stream that does so fails too", async (t) => {
  const body = `if (id === 'a') waiting.push(id); else waiting.forEach((each) => send(each))
    send(id), id === 'a' || send.end()`
  const { ask } = await listening(t, '', body, { idleMS: 0 })
  void ask('a', { streams: true })
  t.match([await ask('b'), await ask('c', { streams: true })], [uncertain, uncertain])
})

for (const streams of [false, true]) {
  t.test(`with concurrency 1, a ${streams ? 'stream' : 'call'} fails behind a thread's slow result`, async (t) => {
    const code = `const port = require('worker_threads').parentPort
      setTimeout(() => port.on('message', (id) => {
        port.postMessage('progress of ' + id)
        for (const end = Date.now() + 2_000; Date.now() < end; );
        port.postMessage('result of ' + id)
      }), 100)`
    const thread = `const thread = new (require('worker_threads').Worker)(${JSON.stringify(code)}, { eval: true })
      thread.on('message', (text) => send(text))`
    const body = `await sleep(id === 'a' ? 0 : 1_100); thread.postMessage(id)`
    const { askAll } = await listening(t, thread, body, { concurrency: 1, idleMS: 100 })
    t.match(await askAll(['a', 'b'], streams), [/progress of a/, uncertain])
  })
}

t.test("with concurrency 1, a watchdog timer doesn't let a child's late response reach the next task", async (t) => {
  const code = `process.on('message', (id) => setTimeout(() => process.send(id), 3_000))`
  const { ask, abandon } = await listening(
    t,
    `const child = require('child_process').spawn(process.execPath, ['-e', ${JSON.stringify(code)}], {
      stdio: [0, 1, 2, 'ipc'],
    }).on('message', (id) => send(id))`,
    `if (id === 'ping') return send(id); setTimeout(() => {}, 600_000); child.send(id)`,
    { concurrency: 1 },
  )
  await ask('ping')
  await abandon('a')
  t.equal(await ask('b'), 'b')
})
