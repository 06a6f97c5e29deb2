import t from 'tap'
import { maxChunkBytes, FrameDecoder } from '../../../lib/net/tcp/frame.js'
import { type Batch, FrameQueue } from '../../../lib/net/tcp/frame-queue.js'

/** Decodes batches, and returns the length of each frame. */
const received = (batches: readonly Batch[]): number[] => {
  const lengths: number[] = []
  const splitter = new FrameDecoder(1 << 24, (bytes) => lengths.push(bytes.length))
  for (const { buffers } of batches) for (const buffer of buffers) splitter.push(buffer)
  return lengths
}

const takeAll = (queue: FrameQueue): Batch[] => {
  const batches: Batch[] = []
  for (let batch = queue.take(); batch !== undefined; batch = queue.take()) batches.push(batch)
  return batches
}

const of = (...lengths: number[]): FrameQueue => {
  const queue = new FrameQueue()
  for (const length of lengths) queue.add([Buffer.alloc(length)])
  return queue
}

t.test('an empty queue returns no batch', async (t) => {
  t.equal(new FrameQueue().take(), undefined)
})

t.test('small frames are combined into one batch', async (t) => {
  const queue = of(1, 2, 3)
  const batch = queue.take()
  t.match(batch, { bytes: 18, frames: 3, buffers: { length: 1 } })
  t.equal(queue.take(), undefined)
})

t.test("the queue's byte and frame counts match exactly what is written", async (t) => {
  const [one, two, three] = [maxChunkBytes, 2 * maxChunkBytes, 3 * maxChunkBytes]
  for (const lengths of [[0], [1, 2], [one], [one + 1], [5, three, 7], [two, two + 9]]) {
    const queue = of(...lengths)
    const { bytes, frames } = queue
    const batches = takeAll(queue)
    t.equal(
      batches.reduce((sum, batch) => sum + batch.bytes, 0),
      bytes,
      lengths.join(),
    )
    t.equal(
      batches.flatMap(({ buffers }) => buffers).reduce((sum, buffer) => sum + buffer.length, 0),
      bytes,
    )
    t.equal(
      batches.reduce((sum, batch) => sum + batch.frames, 0),
      frames,
    )
    t.strictSame([queue.bytes, queue.frames], [0, 0])
  }
})

t.test('a small frame overtakes the remaining chunks of a large frame', async (t) => {
  const queue = of(10 * maxChunkBytes)
  const batches = [queue.take()!]
  t.ok(batches[0]!.bytes <= maxChunkBytes + 4, 'one chunk at a time')
  queue.add([Buffer.alloc(9)])
  batches.push(queue.take()!)
  t.strictSame(received(batches), [9])
  t.strictSame(received([...batches, ...takeAll(queue)]), [9, 10 * maxChunkBytes])
})

t.test('many small frames are split into size-limited batches, in order', async (t) => {
  const lengths = Array.from({ length: 20_000 }, (_, i) => i % 97)
  const batches = takeAll(of(...lengths))
  t.ok(batches.length > 1)
  t.ok(batches.every(({ bytes }) => bytes < 256 * 1024 + maxChunkBytes + 8))
  t.strictSame(received(batches), lengths)
})

t.test('rewind() restarts a partially sent large frame from its first chunk', async (t) => {
  const queue = of(3 * maxChunkBytes + 5)
  const { bytes } = queue
  queue.take()
  queue.take()
  t.ok(queue.bytes < bytes)
  queue.rewind()
  t.equal(queue.bytes, bytes)
  t.strictSame(received(takeAll(queue)), [3 * maxChunkBytes + 5])
})

t.test('moveTo() appends all frames to another queue', async (t) => {
  const queue = of(1, 2 * maxChunkBytes)
  const other = of(7, 8, 3 * maxChunkBytes)
  other.take()
  const bytes = queue.bytes + other.bytes
  other.moveTo(queue)
  t.equal(queue.bytes, bytes + maxChunkBytes + 4, 'the partly sent bulk frame counts in full again')
  t.strictSame([other.bytes, other.frames, other.take()], [0, 0, undefined])
  t.strictSame(received(takeAll(queue)), [1, 2 * maxChunkBytes, 3 * maxChunkBytes])
})

t.test('clear() returns the number of dropped frames', async (t) => {
  const queue = of(1, 2, 3 * maxChunkBytes)
  queue.take()
  t.equal(queue.clear(), 1)
  t.strictSame([queue.bytes, queue.frames, queue.take()], [0, 0, undefined])
})

t.test('mark() reports when the frames queued before it have been sent, regardless of later frames', async (t) => {
  const queue = new FrameQueue()
  queue.add([new Uint8Array(100_000)])
  const waits = queue.mark()
  const seen = [1, 2, 3].map(() => {
    queue.add([new Uint8Array(60_000)])
    queue.add([new Uint8Array(100_000)])
    queue.take()
    return `${waits(true)} ${waits(false)}`
  })
  t.strictSame(seen, ['true true', 'true false', 'false false'])
  const dropped = queue.mark()
  queue.clear()
  t.notOk(dropped(true))
})
