import t from 'tap'
import { setImmediate as turn } from 'node:timers/promises'
import { FileNameQueue } from '../../lib/files/file-name-queue.js'

t.test('processes one name at a time, and deduplicates waiting names', async (t) => {
  const done: string[] = []
  let running = 0
  const queue = new FileNameQueue(async (name) => {
    t.equal(++running, 1)
    await turn()
    done.push(name)
    running -= 1
  })
  for (const name of ['a', 'b', 'a', 'b', 'c']) queue.add(name)
  await queue.idle()
  t.strictSame(done, ['a', 'b', 'c'])
})

t.test('processes a name again if it is added while it is being processed', async (t) => {
  let looks = 0
  const queue = new FileNameQueue(async (name) => {
    if (++looks === 1) queue.add(name)
    await turn()
  })
  queue.add('a')
  await queue.idle()
  t.equal(looks, 2)
})

t.test('processes a file name that is added after the queue has become idle', async (t) => {
  const done: string[] = []
  const queue = new FileNameQueue(async (name) => void done.push(name))
  queue.add('a')
  await queue.idle()
  queue.add('b')
  await queue.idle()
  t.strictSame(done, ['a', 'b'])
})

t.test('close() finishes the waiting names and ignores new ones', async (t) => {
  const done: string[] = []
  const queue = new FileNameQueue(async (name) => {
    await turn()
    done.push(name)
  })
  queue.add('a')
  queue.add('b')
  await Promise.resolve()
  await Promise.resolve()
  await queue.close()
  queue.add('c')
  await queue.idle()
  t.strictSame(done, ['a', 'b'])
})

t.test('flush() waits for the file names queued so far, but not for later ones', async (t) => {
  const done: string[] = []
  const queue = new FileNameQueue(async (name) => {
    await turn()
    done.push(name)
    queue.add('again')
  })
  queue.add('a')
  await queue.flush()
  t.strictSame(done, ['a'])
  await queue.close()
})

t.test('processes up to 32 file names concurrently, except those that must be processed alone', async (t) => {
  const running = new Set<string>()
  const done: string[] = []
  const faults: string[] = []
  let most = 0
  const queue = new FileNameQueue(
    async (name) => {
      if (running.has(name) || running.has('50') || (name === '50' && running.size > 0)) faults.push(name)
      most = Math.max(most, running.add(name).size)
      await turn()
      if (name === '0' && !done.includes(name)) queue.add(name)
      running.delete(name)
      done.push(name)
    },
    (name) => (name === '50' ? Infinity : 1),
  )
  const names = Array.from({ length: 200 }, (_, i) => String(i))
  for (const name of names) queue.add(name)
  await queue.flush()
  t.strictSame(done, names)
  await queue.close()
  t.strictSame({ most, faults, last: done.at(-1) }, { most: 32, faults: [], last: '0' })
})

t.test('a name that fails in a batch is processed again alone, before flush() resolves', async (t) => {
  const done = new Set<string>()
  let running = 0
  const queue = new FileNameQueue(
    async (name, isBatched) => {
      const isOverLimit = ++running > 5
      await turn()
      running--
      if (isOverLimit) throw new Error('too many open files')
      if (isBatched || running === 0) done.add(name)
    },
    () => 1,
  )
  for (let i = 0; i < 200; i++) queue.add(String(i))
  await queue.flush()
  t.equal(done.size, 200)
})
