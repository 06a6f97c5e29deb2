import { Readable } from 'node:stream'
import t from 'tap'
import { queuedCrew } from '../fixtures/simulated.js'

const partial = {
  text: () => Readable.from(['a', 'b']),
  bytes: () => Readable.from([Buffer.of(1), Buffer.of(2)], { objectMode: false, highWaterMark: 0 }),
  async *wrapped() {
    yield* Readable.from([Buffer.of(1), Buffer.of(2)])
  },
  web: () => ReadableStream.from([Uint8Array.of(1), Uint8Array.of(2)]),
  arrayBuffers: () => ReadableStream.from([new ArrayBuffer(1), new ArrayBuffer(1)]),
}
const whole = {
  *previews() {
    yield* [Buffer.of(1), Buffer.of(2)]
    return 'last'
  },
  oneChunk: () => Readable.from(['last']),
  *oneValue() {
    yield 'last'
  },
}
const several = {
  objects: () => Readable.from([{ percent: 50 }, 'last']),
  *generator() {
    yield* ['first', 'last']
  },
  iterable: () => ({ [Symbol.asyncIterator]: () => Readable.from(['first', 'last'])[Symbol.asyncIterator]() }),
}

async function serving() {
  const { crew } = await queuedCrew(2)
  const runs: string[] = []
  const handler = (name: string): unknown => (runs.push(name), { ...partial, ...whole, ...several }[name]?.())
  crew.work(1).serve('read', handler, { durable: true })
  await crew.sim.run(100)
  const work = crew.work(0)
  return { crew, work, runs, job: async (name: string) => work.outcome(await work.enqueue('read', name)) }
}

t.test('a request or job fails instead of returning the last chunk of a stream of bytes or text', async (t) => {
  const { crew, work, runs, job } = await serving()
  const error = {
    code: 'ERR_HANDLER',
    maybeExecuted: true,
    message: /"read" produced 2 values.*stream\(\)/,
  }
  for (const name of Object.keys(partial)) {
    t.match(await crew.error(work.request('read', name)), error, name)
    t.match(await crew.error(job(name)), error, name)
    t.strictSame(runs.splice(0), [name, name], 'the job is not retried')
  }
})

t.test('the last value is the result if it is complete by itself', async (t) => {
  const { crew, work, job } = await serving()
  for (const name of Object.keys(whole))
    t.strictSame(await crew.value(Promise.all([work.request('read', name), job(name)])), ['last', 'last'], name)
})

t.test("several values without a return value fail a request or gather, but are a job's progress", async (t) => {
  const { crew, work, job } = await serving()
  const error = { code: 'ERR_HANDLER', message: /"read" produced 2 values.*return.*stream\(\)/ }
  for (const name of Object.keys(several)) {
    t.match(await crew.error(work.request('read', name)), error, name)
    t.match([...(await crew.value(work.gather('read', name).result())).errors.values()], [error], name)
    t.equal(await crew.value(job(name)), 'last', name)
  }
})

t.test('stream() and push() accept a stream of several chunks', async (t) => {
  const { crew, work, runs } = await serving()
  t.strictSame(await crew.value(Readable.from(work.stream('read', 'text')).toArray()), ['a', 'b'])
  await crew.value(work.push('read', 'text', { key: 'shared' }))
  await crew.sim.run(100)
  await crew.value(work.push('read', 'text', { key: 'shared' }))
  t.match(await crew.error(work.request('read', 'text', { key: 'shared' })), { message: /produced 2 values/ })
  t.equal(runs.length, 2, 'the calls with a key share one run')
})
