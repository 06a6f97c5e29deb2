import fc from 'fast-check'
import t from 'tap'
import { AdmissionQueue } from '../../../lib/work/server/admission.js'
import { assertProperty } from '../../fixtures/holds.js'

t.test('queues items in order when all slots are taken, and rejects them when the queue is full', async (t) => {
  const slots = new AdmissionQueue<number>(2, 2)
  t.strictSame(
    [1, 2, 3, 4, 5].map((item) => slots.admit(item)),
    ['run', 'run', 'wait', 'wait', 'full'],
  )
  t.ok(slots.leave(3))
  t.notOk(slots.leave(3))
  t.equal(slots.admit(6), 'wait')
  t.strictSame(
    [1, 2, 3, 4].map(() => slots.release(10)),
    [4, 6, undefined, undefined],
  )
  t.strictSame([slots.running, slots.waiting], [0, 0])
})

t.test('rejects an item when all slots are taken and the queue size is 0', async (t) => {
  const slots = new AdmissionQueue<number>(1, 0)
  t.strictSame([slots.admit(1), slots.admit(2)], ['run', 'full'])
})

t.test('respects the concurrency and queue limits, and loses no items, in any sequence of operations', async () => {
  const sizes = fc.tuple(fc.integer({ min: 1, max: 5 }), fc.integer({ min: 0, max: 5 }))
  const steps = fc.array(fc.constantFrom('take', 'release', 'leave'), { maxLength: 200 })
  assertProperty(
    fc.property(sizes, steps, ([concurrency, queue], todo) => {
      const slots = new AdmissionQueue<number>(concurrency, queue)
      const running: number[] = []
      const waiting: number[] = []
      let last = 0
      for (const what of todo) {
        if (what === 'take') {
          const item = ++last
          const admission = slots.admit(item)
          if (admission === 'run') running.push(item)
          else if (admission === 'wait') waiting.push(item)
          else if (running.length < concurrency || waiting.length < queue) return false
        } else if (what === 'release' && running.length > 0) {
          running.shift()
          const next = slots.release(1)
          if (next !== waiting.shift()) return false
          if (next !== undefined) running.push(next)
        } else if (what === 'leave' && waiting.length > 0 && !slots.leave(waiting.pop() as number)) return false
        if (slots.running !== running.length || slots.waiting !== waiting.length) return false
      }
      return slots.running <= concurrency && slots.waiting <= queue
    }),
  )
})

t.test('retryAfterMs grows with the processing time and the queue length', async (t) => {
  const slots = new AdmissionQueue<number>(1, 10)
  t.equal(slots.retryAfterMs, 1)
  for (let i = 0; i < 100; i++) {
    slots.admit(i)
    slots.release(200)
  }
  for (let i = 0; i < 5; i++) slots.admit(i)
  t.equal(slots.retryAfterMs, 1_000)
})
