/** Tests how an app's process matches each outgoing message to the task that it responds to, using real programs. */
import t, { type Test } from 'tap'
import { isAlive } from '../../cli/fixtures/demo.js'
import { Script, scriptFile, entryPointUrl } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { tempFolder } from '../fixtures/archive.js'
import { writeFiles } from '../fixtures/hosts.js'
import { running } from '../fixtures/runners.js'

t.jobs = 4

const uncertain = /zoo\/w sent a message that cannot be matched to a task: export the handler/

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
    t.match(await ask({ id: 'b', size: 2 }), uncertain)
    t.equal(printed.filter((line) => uncertain.test(line)).length, 1)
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

  // Nothing shows which task a shared timer is working for.
  if (name.includes('queue')) continue
  t.test(`tasks that share ${name} get the right responses with concurrency 1`, async (t) => {
    const { ask, news } = await running(t, `${carrier}\n${plain}`, { concurrency: 1 })
    for (const id of ['a', 'b', 'c']) t.equal(await ask({ id, size: 1 }), id)
    t.strictSame(news, [])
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

t.test('an app that reads messages with for await needs concurrency 1, or its tasks fail with a hint', async (t) => {
  const program = `import { on } from 'node:events'
    for await (const [id] of on(process, 'message')) process.send(await id)`
  const serial = await running(t, program, { concurrency: 1 }, 'w.mjs')
  for (const id of ['a', 'b']) t.equal(await serial.ask(id), id)
  const { ask } = await running(t, program, {}, 'w.mjs')
  t.match(await Promise.all([ask('a'), ask('b')]), [uncertain, uncertain])
})

t.test("with concurrency 1, a thread's late response isn't delivered to the next task", async (t) => {
  const code = `const port = require('worker_threads').parentPort
    port.on('message', ({ id, ms }) => setTimeout(() => port.postMessage(id), ms))`
  const { ask, printed } = await running(
    t,
    `let thread
    process.on('message', (task) => {
      thread ??= new (require('worker_threads').Worker)(${JSON.stringify(code)}, { eval: true })
        .on('message', (id) => process.send(id))
      console.log(task.id)
      thread.postMessage(task)
    })`,
    { concurrency: 1 },
  )
  t.equal(await ask({ id: 'a', ms: 0 }), 'a')
  const gone = new AbortController()
  void ask({ id: 'b', ms: 50 }, { signal: gone.signal })
  await until(() => printed.includes('b'))
  gone.abort()
  t.equal(await ask({ id: 'c', ms: 100 }), 'c')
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

t.test('an ignored task makes only one stream fail, and none if it calls end()', async (t) => {
  const { ask } = await running(
    t,
    `process.on('message', (id) => {
      if (id === 'ended') return process.send.end()
      if (id === 'ignored') return
      let n = 0
      process.send(id)
      const timer = setInterval(() => {
        process.send(id + n)
        if (++n === 30) clearInterval(timer), process.send.end()
      }, 25)
    })`,
  )
  await ask('ended')
  const whole = (id: string): string[] => [id, ...Array.from({ length: 30 }, (_, n) => id + n)]
  t.strictSame(await Promise.all(['a', 'b'].map((id) => ask(id, { streams: true }))), [whole('a'), whole('b')])
  void ask('ignored')
  t.match(await Promise.all(['c', 'd'].map((id) => ask(id, { streams: true }))), [uncertain, whole('d')])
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

t.test('delivers in-flight broadcasts before the app stops', async (t) => {
  const { runner, news } = await running(
    t,
    `
    setTimeout(() => { for (let n = 0; n < 5000; n++) process.send('x'.repeat(1000)) }, 1100)
    setInterval(() => {}, 1000)`,
  )
  await until(() => news.length > 0)
  await runner.stop()
  t.equal(news.length, 5_000)
})

t.test('a CPU-bound app and its child processes exit when the peer is killed', async (t) => {
  const folder = await tempFolder(t)
  await writeFiles(folder, {
    'zoo/w.cjs': `const child = require('child_process').spawn(process.execPath, ['-e', 'setInterval(() => {}, 1000)'])
      console.log(JSON.stringify([process.pid, child.pid]))
      for (const end = Date.now() + 60_000; Date.now() < end;);`,
  })
  const peer = await peerWithApp(t, folder)
  const pids = JSON.parse(peer.lines[0] ?? '') as number[]
  t.teardown(() => pids.filter(isAlive).forEach((pid) => process.kill(pid, 'SIGKILL')))
  peer.child.kill('SIGKILL')
  await t.resolves(until(() => !pids.some(isAlive)))
})

t.test('a non-streaming call fails if a handler returns a multi-chunk stream or yields several buffers', async (t) => {
  const { ask } = await running(
    t,
    `const { Readable, Stream } = require('stream')
    const kinds = {
      node: (chunks) => Readable.from(chunks),
      web: (chunks) => ReadableStream.from(chunks),
      old(chunks) {
        const stream = new Stream()
        setImmediate(() => (chunks.forEach((chunk) => stream.emit('data', chunk)), stream.emit('end')))
        return stream
      },
      async *generator(chunks) { yield* chunks },
      async *bytes(chunks) {
        for (const buffer of chunks.map((chunk) => Buffer.from(chunk))) {
          yield buffer
          buffer.fill(0)
        }
      },
    }
    module.exports = ([kind, ...chunks]) => kinds[kind](chunks)`,
  )
  for (const kind of ['node', 'web', 'old']) {
    t.strictSame(await ask([kind, 'a', 'b'], { streams: true }), ['a', 'b'])
    t.match(await ask([kind, 'a', 'b']), /stream of several chunks.*x-ndjson/)
    t.equal(await ask([kind, 'a']), 'a')
  }
  t.equal(await ask(['generator', 'a', 'b']), 'a')
  t.match(await ask(['bytes', 'a', 'b']), /stream of several chunks/)
  t.strictSame(await ask(['bytes', 'a']), Buffer.from('a').toJSON())
})

t.test("a handler's result isn't treated as a stream just because it has pipe() and on()", async (t) => {
  const { ask } = await running(
    t,
    `const { Readable, Writable } = require('stream')
    const kinds = {
      writable: () => Readable.from(['a']).pipe(new Writable({ write: (chunk, _, done) => done() })),
      other: () => ({ pipe() {}, on() {} }),
    }
    module.exports = (kind) => Object.assign(kinds[kind](), { toJSON: () => kind })`,
  )
  for (const kind of ['writable', 'other']) t.equal(await ask(kind), kind)
})

t.test("an app's SIGTERM listener can wait for an unref'd timer before exiting", async (t) => {
  const { runner, printed } = await running(
    t,
    `process.on('message', () => {})
    process.on('SIGTERM', () => void setTimeout(() => (console.log('saved'), process.exit()), 100).unref())`,
  )
  await runner.stop()
  await t.resolves(until(() => printed.includes('saved')))
})

t.test('an export declared as the handler is used even if it is frozen and has three parameters', async (t) => {
  const program =
    "export default Object.freeze(function main(a, b, c) { return a }); export const telepathine = 'handler'"
  t.equal(await (await running(t, program, {}, 'w.mjs')).ask(1), 1)
})

/**
 * Source of an app that exits normally after SIGTERM. It spawns a child process that prints a line after the app has
 * exited, and ignores SIGTERM.
 */
const polite = `const code = \`process.on('SIGTERM', () => {}); setInterval(() => {}, 1000); console.log(process.pid)
    process.stdout.on('error', () => {})
    process.stdin.resume().on('end', () => setTimeout(console.log, 100, 'child saved'))\`
  const child = require('child_process').spawn(process.execPath, ['-e', code], { stdio: ['pipe', 1, 2] })
  child.unref()
  child.stdin.unref()
  process.on('message', () => {})
  process.on('SIGTERM', () => process.on('exit', () => console.log('app saved')))`

t.test('at shutdown, an app runs its exit listeners, and its child process gets a grace period', async (t) => {
  const { runner, printed } = await running(t, polite)
  await until(() => printed.length > 0)
  await runner.stop()
  await until(() => !isAlive(Number(printed[0])))
  t.strictSame(printed.slice(1), ['app saved', 'child saved'])
})

t.test("if the peer is killed, an app's child process is terminated even though the app exits normally", async (t) => {
  const folder = await tempFolder(t)
  await writeFiles(folder, { 'zoo/w.cjs': polite })
  const peer = await peerWithApp(t, folder)
  const pid = Number(peer.lines[0])
  t.teardown(() => void (isAlive(pid) && process.kill(pid, 'SIGKILL')))
  t.ok(isAlive(pid))
  peer.child.kill('SIGKILL')
  await t.resolves(until(() => !isAlive(pid)))
})

/** Starts a process that hosts `zoo/w`, and waits for the app's first line of output. */
async function peerWithApp(t: Test, folder: string): Promise<Script> {
  const peer = new Script(
    t,
    await scriptFile(
      t,
      `import { Telepathine } from '${entryPointUrl('telepathine')}'
    import { AppHost } from '${entryPointUrl('telepathine/apps')}'
    const [, , apps] = process.argv
    const host = await new AppHost(await new Telepathine(0).start().ready(), { apps, data: apps + '/data' }).start()
    host.on('output', (_, line) => console.log(line)).run('zoo/w')`,
    ),
    [folder],
  )
  t.ok(await peer.prints((lines) => lines.length > 0), peer.stderr)
  return peer
}
