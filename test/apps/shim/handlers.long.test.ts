/** Tests the generators and streams that an exported handler returns. */
import { join } from 'node:path'
import t from 'tap'
import { AppHost } from '../../../lib/apps/index.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { until } from '../../fixtures/until.js'
import { served } from '../../http/fixtures/ask.js'
import { tempFolder } from '../fixtures/archive.js'
import { writeFiles } from '../fixtures/hosts.js'
import { running } from '../fixtures/runners.js'

t.jobs = 2

const steps = `module.exports = async function* ({ values, result }) {
  for (const value of values) yield value
  console.log('finished', values.length)
  return result
}`

t.test('a generator runs to its end, and its result is its return value or its only value', async (t) => {
  const { ask, printed } = await running(t, steps)
  t.equal(await ask({ values: [1, 2, 3], result: 'done' }), 'done')
  t.equal(await ask({ values: [1] }), 1)
  t.equal(await ask({ values: [] }), undefined)
  t.match(await ask({ values: [1, 2] }), /"apps\/zoo\/w" produced 2 values where one result is expected/)
  await until(() => printed.length === 4)
  t.strictSame(printed, ['finished 3', 'finished 1', 'finished 0', 'finished 2'])
})

t.test("a progress value that can't be serialized doesn't affect the result", async (t) => {
  const { ask } = await running(t, `module.exports = function* () { yield 1n; return 'done' }`)
  t.equal(await ask(0), 'done')
})

t.test("a job's or push's generator can yield several values without returning one", async (t) => {
  const { ask } = await running(t, steps)
  t.equal(await ask({ values: [1, 2, 3] }, { isJob: true }), 3)
  t.equal(await ask({ values: [1, 2, 3] }, { isPush: true }), 3)
})

t.test('a queued job runs every step of its generator, once', async (t) => {
  const folder = await tempFolder(t)
  await writeFiles(folder, { 'apps/zoo/steps.js': steps })
  const [peer, queue] = [await served(t), await openQueue('memory:')]
  const work = new Dispatcher(peer, { queue })
  const host = await new AppHost(peer, { apps: join(folder, 'apps'), data: join(folder, 'data') }).start()
  t.teardown(async () => {
    await host.stop({ grace: 0 })
    await work.stop({ grace: 0 })
    await queue.close()
  })
  host.run('zoo/steps')
  const token = await work.enqueue('apps/zoo/steps', { values: ['charge', 'pack', 'ship'] }, { attempts: 1 })
  t.equal(await work.outcome(token), 'ship')
})

for (const concurrency of [1, 32]) {
  t.test(`with concurrency ${concurrency}, cancelling a call closes its endless generator`, async (t) => {
    const program = `module.exports = function* (isEndless) {
      if (!isEndless) return process.pid
      console.log('started')
      try { for (;;) yield 0 } finally { console.log('closed') }
    }`
    const { ask, printed, runner } = await running(t, program, { concurrency })
    const [{ pid }, gone] = [runner, new AbortController()]
    const endless = ask(true, { signal: gone.signal })
    await until(() => printed.includes('started'))
    gone.abort()
    t.match(await endless, /gave up/)
    await until(() => printed.includes('closed'))
    t.equal(await ask(false), pid)
  })
}

t.test('a call fails without reading an endless readable stream to its end', async (t) => {
  const { ask } = await running(
    t,
    `module.exports = () => new (require('stream').Readable)({ read() { this.push('x') } })`,
  )
  t.match(await ask(0), /produced 2 values/)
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
    t.match(await ask([kind, 'a', 'b']), /produced 2 values.*stream\(\)/)
    t.equal(await ask([kind, 'a']), 'a')
  }
  for (const isJob of [false, true]) t.match(await ask(['bytes', 'a', 'b'], { isJob }), /produced 2 values/)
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

for (const serialization of ['json', 'advanced'] as const) {
  t.test(`with ${serialization} serialization, a generator's only value is sent as it was yielded`, async (t) => {
    const program = 'module.exports = function* (batch) { yield batch; batch.length = 0 }'
    const { ask } = await running(t, program, { serialization })
    t.strictSame([await ask([1, 2]), await ask([3], { isJob: true })], [[1, 2], [3]])
  })
}

t.test('no other callback runs during a yield', async (t) => {
  const { ask } = await running(
    t,
    `module.exports = async function* () {
      let hasRun = false
      setImmediate(() => (hasRun = true))
      yield 'progress'
      return hasRun
    }`,
  )
  t.strictSame(await Promise.all([ask(0), ask(0), ask(0)]), [false, false, false])
})

t.test('a job fails if it returns a stream of several objects', async (t) => {
  const { ask } = await running(t, `module.exports = (rows) => require('stream').Readable.from(rows)`)
  t.match(await ask([{ id: 1 }, { id: 2 }], { isJob: true }), /produced 2 values/)
})

t.test("a push succeeds even if its result can't be serialized", async (t) => {
  const { ask } = await running(t, 'module.exports = (id) => ({ id: BigInt(id) })')
  t.equal(await ask(1, { isPush: true }), undefined)
  t.match(await ask(1), /BigInt/)
})

t.test('a busy generator lets all waiting tasks start, and interrupts none of them', async (t) => {
  const { ask } = await running(
    t,
    `let slices = 0, isOver = false
    module.exports = async function* (role) {
      if (role === 'last') isOver = true
      for (; role === 'busy' && !isOver; slices++)
        yield Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 110)
      let hasRun = false
      setImmediate(() => (hasRun = true))
      yield 'progress'
      return { slices, hasRun }
    }`,
  )
  const busy = ask('busy')
  await ask('other')
  const others = await Promise.all(Array.from({ length: 20 }, () => ask('other')))
  await Promise.all([ask('last'), busy])
  t.ok(new Set(others.map(({ slices }) => slices)).size < 10)
  t.notOk(others.some(({ hasRun }) => hasRun))
})
