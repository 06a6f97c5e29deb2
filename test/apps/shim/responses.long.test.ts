/** Tests that no caller of a `message` listener receives a message that was meant for another. */
import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { until } from '../../fixtures/until.js'
import { ambiguous, debounce, listening, missing, mixed, streamed } from '../fixtures/listeners.js'
import { running } from '../fixtures/runners.js'

t.jobs = 4

/** App source code that collects `size` tasks, then responds to them in reverse order. */
const reversing = `const batch = []
const take = (task, send) => {
  batch.unshift(task)
  if (batch.length >= task.size) for (const { id } of batch.splice(0)) send(id)
}`
const inThread = JSON.stringify(`${reversing}
const port = require('worker_threads').parentPort
port.on('message', (task) => take(task, (id) => port.postMessage(id)))`)
const inChild = JSON.stringify(`${reversing}
process.on('message', (task) => take(task, (id) => process.send(id)))`)

/**
 * App source code in which tasks share a resource. `submit(task)` eventually calls `done(id)`, but always in the async
 * context of the first task, even if the result is for another task.
 */
const carriers = {
  'a thread': `let thread
    const submit = (task) => {
      thread ??= new (require('worker_threads').Worker)(${inThread}, { eval: true }).on('message', done)
      thread.postMessage(task)
    }`,
  'a connection': `${reversing}
    const lines = (socket, line) => require('readline').createInterface(socket).on('line', line)
    const server = require('net').createServer((socket) => {
      lines(socket, (line) => take(JSON.parse(line), (id) => socket.write(id + '\\n')))
    }).listen(0, '127.0.0.1')
    let socket
    const submit = async (task) => {
      if (!server.listening) await require('events').once(server, 'listening')
      if (!socket) lines(socket = require('net').connect(server.address().port, '127.0.0.1'), done)
      socket.write(JSON.stringify(task) + '\\n')
    }`,
  'a child process': `let child
    const submit = (task) => {
      const code = ${inChild}
      child ??= require('child_process').spawn(process.execPath, ['-e', code], { stdio: [0, 1, 2, 'ipc'] })
        .on('message', done)
      child.send(task)
    }`,
  'a queue with a timer': `${reversing}
    const [waiting, results] = [[], []]
    let timer
    const submit = async (task) => {
      await require('fs/promises').stat('.')
      console.log('takes', task.id)
      waiting.push(task)
      timer ??= setInterval(() => {
        if (waiting.length > 0) take(waiting.shift(), (id) => results.push(id))
        else if (results.length > 0) done(results.shift())
      }, 5)
    }`,
}
const plain = `const done = (id) => process.send(id); process.on('message', submit)`
const announcing = `process.on('message', ({ id }) => console.log('received', id))`
const named = `const replies = new Map()
  const done = (id) => replies.get(id)(id)
  process.on('message', (task) => { replies.set(task.id, process.send.forTask()); submit(task) })`

for (const [name, carrier] of Object.entries(carriers)) {
  t.test(`tasks that share ${name} fail instead of receiving each other's responses`, async (t) => {
    const { ask, printed } = await running(t, `${carrier}\n${plain}\n${announcing}`)
    const gone = new AbortController()
    const first = ask({ id: 'a', size: 2 }, { signal: gone.signal })
    await until(() => printed.includes('received a'))
    // This task waits for a second one, which can't start until it is cancelled.
    gone.abort()
    await first
    t.match(await ask({ id: 'b', size: 2 }), missing)
    t.equal(printed.filter((line) => missing.test(line)).length, 1)
  })

  t.test(`tasks that share ${name} get the right responses from an exported handler`, async (t) => {
    const { ask } = await running(
      t,
      `${carrier}
      const callers = new Map()
      const done = (id) => callers.get(id)(id)
      module.exports = (task) => new Promise((resolve) => (callers.set(task.id, resolve), submit(task)))
      module.exports.telepathine = 'handler'`,
    )
    t.strictSame(await Promise.all(['a', 'b', 'c'].map((id) => ask({ id, size: 3 }))), ['a', 'b', 'c'])
  })

  t.test(`tasks that share ${name} get the right responses with forTask()`, async (t) => {
    const { ask, news } = await running(t, `${carrier}\n${named}`)
    t.strictSame(await Promise.all(['a', 'b', 'c'].map((id) => ask({ id, size: 3 }))), ['a', 'b', 'c'])
    t.strictSame(news, [])
  })

  t.test(`with concurrency 1, only the task that created ${name} can respond from it`, async (t) => {
    const { ask, news } = await running(t, `${carrier}\n${plain}`, { concurrency: 1 })
    t.match([await ask({ id: 'a', size: 1 }), await ask({ id: 'b', size: 1 })], ['a', missing])
    t.strictSame(news, ['b'])
  })
}

t.test('a task that opened a socket can respond with data that another task wrote to the socket', async (t) => {
  const { ask } = await running(
    t,
    `const net = require('net')
    const server = net.createServer((socket) => socket.pipe(socket))
    let socket
    const ways = {
      subscribe: (reply = process.send.forTask()) => socket = net.connect(server.address().port, '127.0.0.1')
        .on('data', (text) => reply(String(text))),
      publish: () => (socket.write('news'), setTimeout(() => process.send('published'), 50)),
    }
    server.listen(0, '127.0.0.1', () => process.on('message', (id) => ways[id]()))`,
  )
  t.strictSame(await Promise.all([ask('subscribe'), ask('publish')]), ['news', 'published'])
})

t.test("with concurrency 1, an unrelated message isn't mistaken for the response to a slow first task", async (t) => {
  const { ask, news } = await running(
    t,
    `let isBegun = false
    const timer = setInterval(() => isBegun && (clearInterval(timer), process.send('status')), 1)
    process.on('message', (id) => {
      isBegun = true
      setTimeout(() => process.send(id), 2500)
    })`,
    { concurrency: 1 },
  )
  t.strictSame([await ask('a'), news], ['a', ['status']])
})

t.test('the tasks of an app that reads messages with for await fail with a hint', async (t) => {
  const program = `import { on } from 'node:events'
    for await (const [id] of on(process, 'message')) process.send(await id)`
  const { ask } = await running(t, program, {}, 'w.mjs')
  t.match(await Promise.all([ask('a'), ask('b')]), [missing, missing])
})

t.test('tasks get their own responses through timers, file I/O, HTTP requests and threads', async (t) => {
  const { ask, news } = await running(
    t,
    `const { Worker } = require('worker_threads')
    const http = require('http')
    const echo = "const port = require('worker_threads').parentPort; port.on('message', (id) => port.postMessage(id))"
    const waiting = new Map()
    let shared
    const server = http.createServer((request, response) => response.end(request.url.slice(1)))
    const url = (id) => 'http://127.0.0.1:' + server.address().port + '/' + id
    const ways = {
      ignored: () => {},
      timer: (id) => setTimeout(() => process.send(id), 5),
      file: (id) => require('fs').stat('.', () => process.send(id)),
      zip: (id) => require('zlib').gzip(id, () => process.send(id)),
      http: (id) => http.get(url(id), (response) => response.on('data', (text) => process.send(String(text)))),
      fetch: async (id) => process.send(await (await fetch(url(id))).text()),
      thread: (id) => {
        const own = new Worker(echo, { eval: true }).on('message', (answer) => (process.send(answer), own.terminate()))
        own.postMessage(id)
      },
      promised: async (id) => {
        shared ??= new Worker(echo, { eval: true }).on('message', (answer) => waiting.get(answer)(answer))
        process.send(await new Promise((resolve) => (waiting.set(id, resolve), shared.postMessage(id))))
      },
      reused: (id) => setTimeout(() => {
        const answer = [id]
        process.send(answer)
        answer[0] = 'changed'
      }),
      news: (id) => (process.send(id), setInterval(() => process.send('tick'), 1)),
    }
    server.listen(0, '127.0.0.1', () => process.on('message', (id) => ways[id.split('-')[0]](id)))`,
  )
  const round = async (n: number): Promise<void> => {
    const ways = ['timer', 'file', 'zip', 'http', 'fetch', 'thread', 'promised']
    const ids = [...ways.map((way) => `${way}-${n}`), ...ways.map((way) => `${way}-${n}b`)]
    t.strictSame(await Promise.all(ids.map((id) => ask(id))), ids)
  }
  await round(1)
  void ask('ignored')
  await round(2)
  t.strictSame(await ask('reused'), ['reused'], 'the response is a copy')
  t.strictSame(news, [])
  await ask('news')
  await round(3)
})

t.test('a task that leaves a timer or connection open gets its response while another task is pending', async (t) => {
  const { ask } = await running(
    t,
    `const net = require('net')
    const server = net.createServer((socket) => socket.pipe(socket))
    const sleep = (ms, value) => new Promise((resolve) => setTimeout(resolve, ms, value))
    const query = (id) => new Promise((resolve) => {
      net.connect(server.address().port, '127.0.0.1').once('data', (text) => resolve(String(text))).write(id)
    })
    const ways = {
      ignored: () => {},
      limit: async (id) => process.send(await Promise.race([sleep(1, id), sleep(60_000)])),
      cache: (id) => (setTimeout(() => {}, 60_000), process.send(id)),
      pool: async (id) => process.send(await query(id)),
      then: (id) => query(id).then((answer) => process.send(answer)),
    }
    server.listen(0, '127.0.0.1', () => process.on('message', (id) => ways[id](id)))`,
  )
  void ask('ignored')
  const ids = ['limit', 'cache', 'pool', 'then']
  t.strictSame(await Promise.all(ids.map((id) => ask(id))), ids)
})

for (const concurrency of [1, 32]) {
  t.test(`with concurrency ${concurrency}, messages sent after a task has finished are broadcast`, async (t) => {
    const { ask, news } = await running(
      t,
      `const tick = { n: 0 }
      setInterval(() => process.send('top'), 1)
      process.on('message', (id) => setTimeout(() => {
        process.send(id)
        if (id === 'a') setInterval(() => (tick.n++, process.send(tick)), 1)
      }, 30))`,
      { concurrency },
    )
    for (const id of ['a', 'b', 'c']) t.equal(await ask(id), id)
    const ticks = (): unknown[] => news.filter((value) => value !== 'top')
    await until(() => ticks().length >= 50)
    t.strictSame(
      ticks(),
      ticks().map((_, n) => ({ n: n + 1 })),
    )
  })
}

t.test('reply.end() ends a forTask() stream, and send.news() broadcasts instead of responding', async (t) => {
  const { ask, news } = await running(
    t,
    `const replies = []
    setInterval(() => replies.splice(0).forEach((reply) => (reply(1), reply(2), reply.end())), 1)
    process.on('message', () => (process.send.news('begun'), replies.push(process.send.forTask())))`,
  )
  t.strictSame(await Promise.all([ask(0, { streams: true }), ask(0, { streams: true })]), [
    [1, 2],
    [1, 2],
  ])
  t.strictSame(news, ['begun', 'begun'])
})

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
      await t.rejects(runner.run('b', options), { code: 'ERR_VALUE', message: ambiguous })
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
  t.match(await never.ask('b'), ambiguous)
})

t.test("a cancelled stream's messages don't reach a stream that restarts its timer", async (t) => {
  const { ask, abandon } = await listening(
    t,
    'let timer',
    `waiting.push(id); send(id); clearInterval(timer); timer = setInterval(() => waiting.forEach((id) => send(id)), 5)`,
  )
  await abandon('a', true)
  t.match(await ask('b', { streams: true }), streamed)
})

t.test("an event listener that one task added doesn't respond to a task that emits the event", async (t) => {
  const { ask } = await listening(
    t,
    `const bus = new (require('events'))()`,
    `if (id === 'a') bus.on('change', () => send('for a')); else bus.emit('change'); send(id)`,
  )
  t.match([await ask('a'), await ask('b'), await ask('c', { streams: true })], ['a', ambiguous, ambiguous])
})

t.test("a call fails if it runs an open stream's callback", async (t) => {
  const { ask } = await listening(t, '', `flush(); waiting.push(id); send(id)`, { idleMS: 0 })
  void ask('a', { streams: true })
  t.match(await ask('b'), ambiguous)
})

t.test('a task fails if it uses process.send() after forTask()', async (t) => {
  const { ask } = await listening(t, '', 'send.forTask(); send(await sleep(1, id))')
  t.match(await ask('a'), mixed)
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
  t.match(await first, mixed)
})

t.test('a lazily created emitter serves every task', async (t) => {
  const { ask, askAll } = await listening(
    t,
    'let bus',
    `bus ??= new (require('events'))().on('row', (row) => send(row))
    bus.emit('row', await sleep(1, id))
    if (id === 'c') send.end(bus.on === bus.addListener ? undefined : 'different')`,
  )
  t.strictSame([await askAll(['a', 'b']), await ask('c', { streams: true })], [['a', 'b'], ['c']])
})

t.test("process.send.end() after a reply doesn't fail the stream", async (t) => {
  const { askAll } = await listening(t, '', 'const reply = send.forTask(); reply(await sleep(50, id)); send.end()')
  t.strictSame(await askAll(['a', 'b'], true), [['a'], ['b']])
})

t.test('a call fails if it sends a slow batch while an earlier caller is waiting', async (t) => {
  const { ask } = await listening(t, '', 'if (waiting.push(id) === 2) for (id of waiting) send(id), await sleep(3_000)')
  void ask('a')
  t.match(await ask('b'), ambiguous)
})

for (const [name, second] of Object.entries({
  synchronously: `send('result')`,
  'after an await': `send(await sleep(20, 'result'))`,
  'with end()': `send.end('result')`,
})) {
  t.test(`a second message that is sent ${name} fails a stream, but not a call`, async (t) => {
    const { ask, news } = await listening(t, '', `send(id); ${second}`)
    t.match(await ask('a', { streams: true }), streamed)
    t.strictSame(news, [], "the failed stream's message isn't broadcast")
    t.equal(await ask('b'), 'b')
  })
}

t.test('a stream of one message ends with end(), or after the idle timeout', async (t) => {
  const { askAll } = await listening(t, '', `send(id); if (id === 'b') send.end()`, { idleMS: 100 })
  t.strictSame(await askAll(['a', 'b', 'c'], true), [['a'], ['b'], ['c']])
})

for (const streams of [false, true]) {
  t.test(`a ${streams ? 'stream' : 'call'} doesn't receive a batch's message for a push`, async (t) => {
    const { ask } = await listening(t, '', 'if (waiting.push(id) === 2) flush()')
    void ask('a', { isPush: true })
    t.match(await ask('b', { streams }), ambiguous)
  })
}

t.test("a stream doesn't receive the result of a call that has had its progress message", async (t) => {
  const { ask } = await listening(t, '', `send('queued'); if (waiting.push(id) === 2) flush()`)
  t.match([await ask('a'), await ask('b', { streams: true })], ['queued', streamed])
})

t.test('an ignored task makes only one call with several messages fail, and none if it calls end()', async (t) => {
  const body = `if (id === 'ended') send.end(); else if (id !== 'ignored') send(id), send('after ' + id)`
  const { askAll, news } = await listening(t, '', body)
  t.match(await askAll(['ended', 'a', 'ignored', 'b', 'c']), [undefined, 'a', missing, ambiguous, 'c'])
  await until(() => news.length === 2)
  t.strictSame(news, ['after a', 'after c'])
})

t.test('after an ignored task, only one response is held for work that continues after it', async (t) => {
  const body = `if (id === 'ignored') return
    send({ id, busy: waiting.length })
    void (async () => (waiting.push(id), await sleep(1_500), waiting.shift()))()`
  const { askAll } = await listening(t, '', body)
  t.match(await askAll(['ignored', 'a', 'b', 'c']), [missing, { busy: 0 }, { busy: 0 }, { busy: 1 }])
})

t.test("a task can respond after a message that can't be serialized", async (t) => {
  const { askAll } = await listening(t, '', `if (id !== 'ignored') try { send(1n) } catch { send(id) }`)
  t.match(await askAll(['a', 'ignored', 'b']), ['a', missing, 'b'])
})

for (const [name, body] of Object.entries({
  'a batch of three': 'if (waiting.push(id) === 3) flush()',
  'a debounce timer': debounce('20'),
  "the first task's timer": 'if (waiting.push(id) === 1) setTimeout(flush, 20)',
})) {
  for (const progress of ['', 'send(id);']) {
    t.test(`random tasks that share ${name}${progress && ' and report progress'} get no other's message`, async (t) => {
      const { runner } = await listening(t, '', `if (id % 11 === 0) return; ${progress} ${body}`, { idleMS: 50 })
      const random = seededRandom(1)
      const received: [number, unknown][] = []
      const run = async (id: number): Promise<void> => {
        const [kind, delayMs, timeoutMs] = [random.below(7), random.below(600), random.below(5) === 0 ? 10 : 1_000]
        await sleep(delayMs)
        const emit = async (value: unknown) => void (value === undefined || received.push([id, value]))
        const options = { isPush: kind === 0, streams: kind > 4, signal: AbortSignal.timeout(timeoutMs), emit }
        await runner.run(id, options).then(options.isPush ? undefined : emit, () => undefined)
      }
      await Promise.all(Array.from({ length: 40 }, (_, id) => run(id)))
      t.strictSame(
        received.filter(([id, value]) => id !== value),
        [],
      )
    })
  }
}

t.test('a call fails if a function that its listener started sends a slow batch', async (t) => {
  const slowly = 'const slowly = async () => { for (const id of waiting) send(await sleep(1_200, id)) }'
  const { askAll } = await listening(t, slowly, 'if (waiting.push(id) === 2) void slowly()')
  t.match(await askAll(['a', 'b']), [missing, ambiguous])
})

for (const [concurrency, end] of [
  [1, ''],
  [32, 'send.end()'],
] as const) {
  t.test(`with concurrency ${concurrency}, a stream fails if a shared thread continues it`, async (t) => {
    const code = `const port = require('worker_threads').parentPort; port.on('message', (id) => port.postMessage(id))`
    const thread = `const thread = new (require('worker_threads').Worker)(${JSON.stringify(code)}, { eval: true })
      thread.on('message', async (row) => { send(await sleep(1, row)); ${end} })`
    const { askAll } = await listening(t, thread, `send('header'); thread.postMessage(id)`, { concurrency, idleMS: 0 })
    t.match(await askAll(['a', 'b'], true), [streamed, streamed])
  })

  t.test(`with concurrency ${concurrency}, a heartbeat doesn't fail a stream of one message`, async (t) => {
    const config = { concurrency, idleMS: 100 }
    const { askAll } = await listening(t, `setInterval(send, 1, 'status')`, 'send(id)', config)
    t.strictSame(await askAll(['a', 'b'], true), [['a'], ['b']])
  })
}

t.test("an earlier task's event listener that sends nothing doesn't restrict a call", async (t) => {
  const body = `bus ??= new (require('events'))().on('used', () => {}); bus.emit('used'); send(id), send('event')`
  const { askAll } = await listening(t, 'let bus', body)
  t.strictSame(await askAll(['a', 'b']), ['a', 'b'])
})

t.test("a call fails if an earlier task's event listener sends a message after an await", async (t) => {
  const body = `if (id === 'a') bus.on('change', async () => send(await sleep(1, 'for a')))
    else bus.emit('change'), await sleep(50)
    send(id)`
  const { askAll } = await listening(t, `const bus = new (require('events'))()`, body)
  t.match(await askAll(['a', 'b']), ['a', ambiguous])
})

t.test('a slow hold is the last one, even if its caller gives up', async (t) => {
  const body = `if (id === 'push') return
    send({ id, busy: waiting.length })
    waiting.push(id), await sleep(id === 'a' ? 600_000 : 900), waiting.pop()`
  const { ask, askAll, abandon } = await listening(t, '', body)
  void ask('push', { isPush: true })
  await abandon('a')
  t.match(await askAll(['b', 'c']), [{ busy: 1 }, { busy: 2 }])
})

for (const name of ['a thread', 'a connection', 'a child process'] as const) {
  t.test(`with concurrency 1, a stream fails if ${name} that an earlier task created continues it`, async (t) => {
    const listener = `const done = (id) => process.send(id)
      process.on('message', (task) => (task.id === 'b' && process.send('header'), submit(task)))`
    const { ask } = await running(t, `${carriers[name]}\n${listener}`, { concurrency: 1, idleMS: 0 })
    t.match([await ask({ id: 'a', size: 1 }), await ask({ id: 'b', size: 1 }, { streams: true })], ['a', streamed])
  })
}
