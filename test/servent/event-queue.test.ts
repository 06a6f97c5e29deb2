import t from 'tap'
import { systemClock } from '../../lib/common/time/clock.js'
import { TimerCoalescer } from '../../lib/common/time/timer-coalescer.js'
import { StallDetector } from '../../lib/common/time/stall-detector.js'
import { EventQueue } from '../../lib/servent/event-queue.js'

/** Creates a queue whose batches the test acknowledges one at a time. */
function harness() {
  const batches: number[][] = []
  const errors: unknown[] = []
  let pending: { resolve: () => void; reject: (error: unknown) => void } | undefined
  const queue = new EventQueue({
    name: 'b',
    clock: systemClock,
    stalls: new StallDetector(new TimerCoalescer(systemClock)),
    send: (batch) => {
      batches.push(batch.map(({ length }) => length))
      return new Promise<void>((resolve, reject) => {
        pending = { resolve, reject }
      })
    },
    onEventsLost: (error) => errors.push(error),
  })
  const settled = (): Promise<void> => new Promise((resolve) => setImmediate(resolve))
  const confirm = async (error?: Error): Promise<void> => {
    if (error === undefined) pending?.resolve()
    else pending?.reject(error)
    await settled()
  }
  const add = (...sizes: number[]): boolean[] => sizes.map((size) => queue.add(Buffer.alloc(size)))
  return { batches, errors, add, settled, confirm }
}

t.test('batches events from the same tick, and holds later ones until the batch is acknowledged', async (t) => {
  const { batches, add, settled, confirm } = harness()
  add(1, 2, 3)
  await settled()
  add(4)
  add(5)
  await settled()
  t.strictSame(batches, [[1, 2, 3]])
  await confirm()
  t.strictSame(batches, [
    [1, 2, 3],
    [4, 5],
  ])
  await confirm()
  add(6)
  await settled()
  t.strictSame(batches, [[1, 2, 3], [4, 5], [6]])
})

t.test('limits a batch to 1 MiB, except for a single larger event', async (t) => {
  const { batches, add, settled, confirm } = harness()
  add(600_000, 600_000, 2_000_000, 10, 20)
  await settled()
  for (let i = 0; i < 3; i++) await confirm()
  t.strictSame(batches, [[600_000], [600_000], [2_000_000], [10, 20]])
})

t.test('a failed batch is reported, and the next batch is still sent', async (t) => {
  const { batches, errors, add, settled, confirm } = harness()
  add(1)
  await settled()
  add(2)
  await confirm(new Error('lost'))
  t.match(errors, [{ message: 'lost' }])
  t.strictSame(batches, [[1], [2]])
})

t.test('rejects events when the queue is full, and accepts them again once batches are sent', async (t) => {
  const { batches, add, settled, confirm } = harness()
  t.strictSame(add(10 << 20, 20 << 20, 30 << 20, 20 << 20, 1), [true, true, true, false, true])
  await settled()
  await confirm()
  t.strictSame(add(20 << 20, 10 << 20), [true, false])
  for (let i = 0; i < 3; i++) await confirm()
  t.strictSame(batches, [[10 << 20], [20 << 20], [30 << 20], [1], [20 << 20]])
})
