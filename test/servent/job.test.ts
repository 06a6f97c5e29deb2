import { once } from 'node:events'
import t from 'tap'
import { type Job, Servent, type WorkerCallback } from '../../lib/servent/index.js'
import { captureWarnings } from '../fixtures/warnings.js'

/** Collects a job's events until shortly after it ends. */
async function toEnd<A extends readonly unknown[]>(job: Job<A>): Promise<unknown[]> {
  const events: unknown[] = []
  job.on('start', () => events.push('start'))
  job.on('data', (data) => events.push(data))
  job.on('error', (error) => events.push(error))
  await new Promise<void>((resolve) => job.once('end', resolve))
  events.push('end')
  await new Promise((resolve) => setImmediate(resolve))
  return events
}

t.test("a node that isn't listening runs its jobs locally and asynchronously", async (t) => {
  const worker = new Servent().createWorker('double', (n: number, callback: WorkerCallback<number>) => {
    callback(null, n * 2)
    callback(null, n * 3)
  })
  let given: unknown
  const job = worker.distribute((job) => {
    given = job
  })
  t.equal(given, job)
  t.equal(job.run(4), job)
  t.strictSame(await toEnd(job), [8, 'end'], 'listeners added after run() are called')
  t.strictSame(job.missing, [])
})

t.test('a local job emits failures as Errors, and returns no data if there is no worker function', async (t) => {
  const servent = new Servent()
  const words = servent.createWorker('word', (word: string, callback: WorkerCallback) => callback(word))
  t.match(await toEnd(words.distribute().run('x')), [{ name: 'Error', message: 'x' }, 'end'])
  const throws = servent.createWorker('throws', () => {
    throw new RangeError('y')
  })
  t.match(await toEnd(throws.distribute().run()), [{ name: 'RangeError', message: 'y' }, 'end'])
  t.strictSame(await toEnd(servent.createWorker('none').distribute().run()), ['end'])
})

t.test('a local job ends at its timeout and ignores late responses', async (t) => {
  let late: WorkerCallback = () => undefined
  const worker = new Servent().createWorker('slow', (callback: WorkerCallback) => {
    late = callback
  })
  const job = worker.distribute().setTTL(10).run()
  const ended = toEnd(job)
  job.on('end', () => late(null, 'late'))
  t.strictSame(await ended, ['end'])
  t.match(job.missing, [{ reason: 'ERR_TIMEOUT' }])
})

t.test('a job can run only once, and setTTL() must be called before run()', async (t) => {
  const job = new Servent().createWorker('none').distribute()
  for (const ms of [-1, Number.NaN, '5', undefined]) t.throws(() => job.setTTL(ms as number), { code: 'ERR_OPTION' })
  t.equal(job.setTTL(0), job)
  const ended = toEnd(job)
  job.setTTL(Infinity).run()
  t.throws(() => job.run(), { code: 'ERR_OPTION' })
  t.throws(() => job.setTTL(5), { code: 'ERR_OPTION' })
  t.strictSame(await ended, ['start', 'end'])
})

t.test('an exception in a listener becomes a process warning if there is no error listener', async (t) => {
  const warned = once(process, 'warning')
  const job = new Servent().createWorker('none').distribute()
  job.on('start', () => {
    throw new Error('in a listener of start')
  })
  const ended = toEnd(job)
  job.run()
  t.strictSame(await ended, ['start', 'end'])
  t.match(await warned, [{ message: 'in a listener of start' }])
})

t.test('a worker function without a callback parameter responds with its return value', async (t) => {
  const servent = new Servent()
  const double = servent.createWorker('async', async (n: number) => 2 * n)
  t.strictSame(await toEnd(double.distribute().run(4)), [8, 'end'])
  t.strictSame(
    await toEnd(
      servent
        .createWorker('sync', (n: number) => 2 * n)
        .distribute()
        .run(4),
    ),
    [8, 'end'],
  )
  const withDefault = async (n = 1): Promise<number> => n
  t.strictSame(await toEnd(servent.createWorker('default', withDefault).distribute().run(4)), [4, 'end'])
  t.strictSame(
    await toEnd(
      servent
        .createWorker('nothing', async () => {})
        .distribute()
        .run(),
    ),
    [undefined, 'end'],
  )
})

t.test('if a worker function takes a callback, the job waits for it and ignores the return value', async (t) => {
  const servent = new Servent()
  const later = (callback: unknown): unknown => setImmediate(callback as WorkerCallback, null, 'called back')
  const works = [
    async (callback: WorkerCallback) => later(callback),
    (...params: unknown[]) => later(params[0]),
    async (...params: unknown[]) => void later(params[0]),
  ]
  const warnings = await captureWarnings(async () => {
    for (const [i, work] of works.entries()) {
      t.strictSame(await toEnd(servent.createWorker(`w${i}`, work).distribute().run()), ['called back', 'end'])
    }
  })
  t.match(warnings, [/the worker "w0" returned a value, but its job is waiting for the callback/])
})

t.test('a local job copies its parameters and responses, but passes class instances as is', async (t) => {
  const answer = { id: 0, isURL: false }
  const worker = new Servent().createWorker('echo', ({ id }: { id: number }, url: URL, callback: WorkerCallback) => {
    callback(null, Object.assign(answer, { id, isURL: url instanceof URL }))
  })
  const order = { id: 0 }
  const jobs = [1, 2, 3].map((id) => toEnd(worker.distribute().run(Object.assign(order, { id }), new URL('a:b'))))
  t.strictSame(
    await Promise.all(jobs),
    [1, 2, 3].map((id) => [{ id, isURL: true }, 'end']),
  )
})

t.test('a local job supports a timeout longer than the maximum setTimeout delay', async (t) => {
  const job = new Servent()
    .createWorker('never', (_: WorkerCallback) => undefined)
    .distribute()
    .setTTL(2 ** 32)
  const timers: { run: () => void; ms: number }[] = []
  const { setTimeout } = globalThis
  Object.assign(globalThis, { setTimeout: (run: () => void, ms: number) => void timers.push({ run, ms }) })
  try {
    job.run()
    await Promise.resolve()
    for (const { run } of timers) run()
  } finally {
    Object.assign(globalThis, { setTimeout })
  }
  t.equal(
    timers.reduce((sum, { ms }) => sum + ms, 0),
    2 ** 32,
  )
  await toEnd(job)
  t.match(job.missing, [{ reason: 'ERR_TIMEOUT' }])
})
