import t from 'tap'
import { SendQueue } from '../../../simulation/world/send-queue.js'

function queueOf(sizes: readonly number[]): SendQueue {
  const queue = new SendQueue()
  for (const size of sizes) queue.add(new Uint8Array(size))
  return queue
}

/** Drains the queue, and returns the frame sizes in the order that the frames complete. */
function order(queue: SendQueue): number[] {
  const sizes: number[] = []
  for (; queue.first !== undefined; queue.shift()) if (queue.first.frame) sizes.push(queue.first.frame.length)
  return sizes
}

t.test('single-chunk frames overtake larger ones, but frames of the same kind stay in order', async (t) => {
  t.strictSame(order(queueOf([1_000_000, 65_537, 65_536, 1])), [65_536, 1, 1_000_000, 65_537])
})

t.test('a large frame that is already fully written is not overtaken', async (t) => {
  t.strictSame(order(queueOf([100_000, 1])), [100_000, 1])
})

t.test('one chunk of a large frame is sent after every 256 KiB of small frames', async (t) => {
  const small = Array.from({ length: 20 }, () => 65_536)
  // Two of the large frame's four chunks are written before the small frames are added.
  t.equal(order(queueOf([250_000, ...small])).indexOf(250_000), 8)
})

t.test('clear() returns the number of dropped frames, and a frame that is added later is sent in full', async (t) => {
  const queue = queueOf([1, 1_000_000, 2, 100_000])
  t.equal(queue.clear(), 4)
  queue.add(new Uint8Array(70_000))
  let bytes = 0
  for (; queue.first !== undefined; queue.shift()) bytes += queue.first.bytes
  t.equal(bytes, 70_000)
})
