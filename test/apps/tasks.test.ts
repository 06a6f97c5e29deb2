import t from 'tap'
import { RunningTasks, type TaskOptions } from '../../lib/apps/tasks.js'
import { virtualTime } from '../fixtures/virtual-time.js'
import { clock } from './fixtures/clock.js'

/** Creates a `RunningTasks` instance, and records which tasks it dispatches and cancels. */
function tasksOf(idleMs = 0) {
  const cancelled: [number, boolean][] = []
  const tasks = new RunningTasks(clock, idleMs, (id, why) => cancelled.push([id, why === 'idle']))
  const given: number[] = []
  const add = (options: Partial<TaskOptions> = {}) => {
    const all = { streams: false, signal: new AbortController().signal, emit: async () => undefined, ...options }
    return tasks.add(all, (id) => given.push(id))
  }
  return { tasks, cancelled, given, add }
}

t.test('a task resolves to its first response, and later responses are ignored', async (t) => {
  const { tasks, given, add } = tasksOf()
  const [a, b] = [add(), add()]
  t.strictSame(given, [1, 2])
  t.strictSame(tasks.ids, [1, 2])
  tasks.handleResponse(2, 'b')
  tasks.handleResponse(2, 'late')
  tasks.handleResponse(7, 'nobody')
  tasks.handleResponse(1, 'a')
  t.strictSame(await Promise.all([a, b]), ['a', 'b'])
  t.strictSame(tasks.ids, [])
})

t.test('a stream receives every chunk and resolves to the value passed to end()', async (t) => {
  const { tasks, add } = tasksOf()
  const chunks: unknown[] = []
  const task = add({ streams: true, emit: async (chunk) => void chunks.push(chunk) })
  for (let n = 0; n < 3; n++) tasks.handleResponse(1, n)
  tasks.end(1, 'done')
  tasks.handleResponse(1, 3)
  t.equal(await task, 'done')
  t.strictSame(chunks, [0, 1, 2])
})

t.test('the idle timeout applies to a stream only after its first chunk', async (t) => {
  const { tasks, cancelled, add } = tasksOf(1)
  const [spoke, silent] = [add({ streams: true }), add({ streams: true })]
  tasks.handleResponse(1, 'x')
  t.equal(await spoke, undefined)
  t.strictSame(cancelled, [[1, true]])
  t.ok(tasks.has(2))
  tasks.fail(2, new Error('lost'))
  await t.rejects(silent, { message: 'lost' })
})

t.test('a task is cancelled if its caller aborts or fails to accept a chunk', async (t) => {
  const { tasks, cancelled, given, add } = tasksOf()
  const gone = new AbortController()
  const task = add({ signal: gone.signal })
  gone.abort()
  await t.rejects(task, { code: 'ERR_ABORTED' })
  const slow = add({ streams: true, emit: () => Promise.reject(new Error('too slow')) })
  tasks.handleResponse(2, 'x')
  await t.rejects(slow, { message: 'too slow' })
  t.strictSame(cancelled, [
    [1, false],
    [2, false],
  ])
  await t.rejects(add({ signal: gone.signal }), { code: 'ERR_ABORTED' })
  t.strictSame(given, [1, 2], 'who had given up before is not given out at all')
  t.equal(cancelled.length, 2)
})

t.test('done() waits until all tasks finish or the timeout expires', async (t) => {
  const durationOf = virtualTime(t)
  const { tasks, add } = tasksOf()
  t.equal(await durationOf(() => tasks.waitUntilEmpty(100)), 0, 'there is none')
  const added = [add(), add()]
  t.equal(await durationOf(() => tasks.waitUntilEmpty(100)), 100)
  t.strictSame(tasks.ids, [1, 2], 'the tasks continue')
  setTimeout(() => tasks.handleResponse(1, 'a'), 20)
  setTimeout(() => tasks.handleResponse(2, 'b'), 50)
  t.equal(await durationOf(() => tasks.waitUntilEmpty(100)), 50)
  t.strictSame(await Promise.all(added), ['a', 'b'])
})

t.test('done() supports a timeout longer than 25 days', async (t) => {
  const durationOf = virtualTime(t)
  const { tasks, add } = tasksOf()
  void add()
  t.equal(await durationOf(() => tasks.waitUntilEmpty(2 ** 33)), 2 ** 33)
})

t.test('a stream fails if the caller rejects a chunk, even if the stream ends in the same tick', async (t) => {
  const { tasks, add } = tasksOf()
  const chunks: unknown[] = []
  const emit = async (chunk: unknown): Promise<void> => {
    if (chunk === 2) throw new Error('too large')
    chunks.push(chunk)
  }
  const task = add({ streams: true, emit })
  for (const n of [1, 2, 3]) tasks.handleResponse(1, n)
  tasks.end(1, 'done')
  await t.rejects(task, { message: 'too large' })
  t.strictSame(chunks, [1])
})

t.test("a stream doesn't time out if the app's message arrives while the event loop is blocked", async (t) => {
  const { tasks, cancelled, add } = tasksOf(1)
  const task = add({ streams: true })
  // The timer below simulates an incoming message, which is read after the idle timer has fired.
  tasks.handleResponse(1, 'a')
  setTimeout(() => tasks.end(1, 'done'), 1)
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 3)
  t.equal(await task, 'done')
  t.strictSame(cancelled, [])
})
