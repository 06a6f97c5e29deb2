import t from 'tap'
import { QueuePoller } from '../../lib/http/queue-poller.js'
import type { QueueInfo } from '../../lib/work/index.js'
import { fakePort } from './live/fixtures/port.js'

/** Creates a poller with a fake engine and a fake clock. The test settles each query through `answers`. */
function fakeEngine() {
  const {
    port: { clock },
    pass,
  } = fakePort()
  const answers: { resolve: (found: QueueInfo[]) => void; reject: (error: Error) => void }[] = []
  const work = {
    hasQueue: true,
    queues: () => new Promise<QueueInfo[]>((resolve, reject) => answers.push({ resolve, reject })),
  }
  return { poller: new QueuePoller(clock, work), answers, work, pass }
}

const info = (waiting: number): QueueInfo[] => [{ name: 'a', waiting, delayed: undefined, running: 1, dead: 0 }]

t.test('all callers share at most one engine query per second', async (t) => {
  const { poller, answers, pass } = fakeEngine()
  const query = async () => poller.query()
  const queries = [query(), query(), query()]
  t.equal(answers.length, 1)
  answers[0]?.resolve(info(1))
  t.strictSame(await Promise.all(queries), [info(1), info(1), info(1)])
  pass(999)
  t.strictSame(await poller.query(), info(1))
  t.equal(answers.length, 1)
  pass(1)
  const later = poller.query()
  t.equal(answers.length, 2)
  answers[1]?.resolve(info(2))
  t.strictSame(await later, info(2))
})

t.test('callers wait at most a second for the engine, and no new query starts while one is pending', async (t) => {
  const { poller, answers, pass } = fakeEngine()
  const first = poller.query()
  pass(1_000)
  t.equal(await first, undefined)
  pass(60_000)
  t.equal(await poller.query(), undefined)
  t.equal(answers.length, 1)
  answers[0]?.resolve(info(1))
  await new Promise((resolve) => setImmediate(resolve))
  t.strictSame(await poller.query(), info(1), 'the late response')
  t.equal(await first, undefined)
  pass(10_000)
  void poller.query()
  t.equal(answers.length, 2)
})

t.test('polling slows down so that a slow engine spends at most a tenth of its time on these queries', async (t) => {
  const { poller, answers, pass } = fakeEngine()
  const first = poller.query()
  pass(500)
  answers[0]?.resolve(info(1))
  t.strictSame(await first, info(1))
  pass(4_499)
  t.strictSame(await poller.query(), info(1))
  t.equal(answers.length, 1)
  pass(1)
  void poller.query()
  t.equal(answers.length, 2)
})

t.test('a failed query resolves with undefined, and is retried after a second', async (t) => {
  const { poller, answers, pass } = fakeEngine()
  const first = poller.query()
  answers[0]?.reject(new Error('the server is gone'))
  t.equal(await first, undefined)
  t.equal(await poller.query(), undefined)
  t.equal(answers.length, 1)
  pass(1_000)
  const again = poller.query()
  answers[1]?.resolve(info(1))
  t.strictSame(await again, info(1))
})

t.test('query() returns undefined without a queue, and works once one is added', async (t) => {
  const { poller, answers, work } = fakeEngine()
  work.hasQueue = false
  t.equal(poller.query(), undefined)
  work.hasQueue = true
  void poller.query()
  answers[0]?.resolve(info(1))
  t.strictSame(await poller.query(), info(1))
  work.hasQueue = false
  t.equal(poller.query(), undefined)
})
