/** Tests that the tasks of a `message` listener take turns, and how long each keeps the next one waiting. */
import t from 'tap'
import { until } from '../../fixtures/until.js'
import { debounce, listening, missing } from '../fixtures/listeners.js'
import { running } from '../fixtures/runners.js'

t.jobs = 4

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

const rows = '{ const reply = send.forTask(); reply(id + 1), reply(await sleep(1, id + 2)), reply.end() }'

t.test("once a push has used up its turn without responding, later ones don't delay calls", async (t) => {
  const program = `let hasFired = false
    process.on('message', async (ms) => {
      if (ms) hasFired = await require('timers/promises').setTimeout(ms, true)
      else process.send(hasFired)
    })`
  const { ask } = await running(t, program)
  for (const ms of [600_000, 900]) {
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

for (const [name, leftover] of Object.entries({
  'a timer': 'setTimeout(() => {}, 600_000)',
  'an interval': 'setInterval(() => {}, 100)',
  'a socket': `require('net').connect(server.address().port, '127.0.0.1')`,
})) {
  t.test(`a task that leaves ${name} blocks later ones only if it is a call, and until it is cancelled`, async (t) => {
    const server = `const server = require('net').createServer().listen(0, '127.0.0.1')`
    const body = `if (id === 'a') return send(id); ${leftover}; if (id === 'ended') send.end()`
    const { ask, printed } = await listening(t, server, body)
    void ask('push', { isPush: true })
    t.strictSame(await Promise.all([ask('ended'), ask('a')]), [undefined, 'a'])
    const gone = new AbortController()
    const answers = Promise.all([ask('call', { signal: gone.signal }), ask('a')])
    await until(() => printed.includes('call'))
    gone.abort()
    t.match(await answers, [/gave up/, 'a'])
  })
}

t.test('a task keeps its turn while its own socket takes six seconds', async (t) => {
  const { askAll } = await listening(
    t,
    `const server = require('net').createServer((socket) => setTimeout(() => socket.end('x'), 6_000))
    server.listen(0, '127.0.0.1')`,
    `if (id === 'fast') return send(id)
    require('net').connect(server.address().port, '127.0.0.1').on('data', () => send(id))`,
  )
  t.strictSame(await askAll(['slow', 'fast']), ['slow', 'fast'])
})

t.test('a call waits for the short work of an earlier push', async (t) => {
  const program = `let total = 0
    process.on('message', (n) => void (n ? setTimeout(() => (total += n), 50) : process.send(total)))`
  const { ask } = await running(t, program)
  void ask(2, { isPush: true })
  t.equal(await ask(0), 2)
})

for (const [name, work] of Object.entries({
  'returns without a response': 'return',
  'waits for a later task': 'await new Promise((resolve) => waiting.push(resolve))',
  'leaves a promise pending': 'new Promise(() => {}).then(() => send(id))',
  'returns after more operations than are tracked': 'for (let n = 0; n < 20_000; n++) await n',
})) {
  t.test(`a call that ${name} fails when the next one starts, in the same process`, async (t) => {
    const { askAll, runner } = await listening(t, '', `if (id === 'a') { ${work} } else send(id)`)
    const { pid } = runner
    t.match(await askAll(['a', 'b']), [missing, 'b'])
    t.equal(runner.pid, pid)
  })
}

t.test('a listener that is still running keeps its turn after more operations than are tracked', async (t) => {
  const body = `for (let n = 0; n < 20_000; n++) await n
    send(await sleep(id === 'a' ? 1_500 : 0, id, { ref: false }))`
  t.strictSame(await (await listening(t, '', body)).askAll(['a', 'b']), ['a', 'b'])
})
