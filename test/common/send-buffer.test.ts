import t from 'tap'
import { systemClock } from '../../lib/common/time/clock.js'
import { SendBuffer } from '../../lib/common/send-buffer.js'

/** Creates a 1,000-byte buffer with messages of the given lengths. Each message is filled with its sequence number. */
function filled(...lengths: number[]): SendBuffer {
  const buffer = new SendBuffer({ maxBytes: 1_000 })
  for (const length of lengths) buffer.add(new Uint8Array(length).fill(buffer.end))
  return buffer
}

function numbers(messages: readonly Uint8Array[]): unknown[] {
  return messages.map(([number]) => number)
}

const turn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve))

t.test('messages are sent in order, within the batch and window size limits', async (t) => {
  const buffer = filled(10, 10, 10, 10)
  t.strictSame(numbers(buffer.nextBatch(25, 35)), [1, 2])
  t.strictSame(numbers(buffer.nextBatch(25, 35)), [3])
  t.strictSame(numbers(buffer.nextBatch(25, 35)), [])
  buffer.acknowledge(1)
  t.strictSame(numbers(buffer.nextBatch(25, 35)), [4])
  buffer.acknowledge(3)
  t.match(buffer, { isEmpty: true, bytes: 0, first: 5, end: 5 })
})

t.test('a message larger than the batch or the window is sent alone', async (t) => {
  const buffer = filled(100, 10)
  t.strictSame(numbers(buffer.nextBatch(25, 25)), [1])
  t.strictSame(numbers(buffer.nextBatch(25, 25)), [])
  t.strictSame(numbers(buffer.nextBatch(5)), [2])
})

t.test('mutating a message after add() does not affect the buffered copy', async (t) => {
  const buffer = filled()
  const message = Uint8Array.of(1)
  buffer.add(message)
  message[0] = 2
  t.strictSame(numbers(buffer.takeAll()), [1])
})

t.test('addShared() rejects the whole group of messages if it would exceed maxBytes, including overhead', async (t) => {
  const buffer = new SendBuffer({ maxBytes: 100, overheadBytes: 10 })
  const message = new Uint8Array(40)
  t.ok(buffer.add(message))
  t.notOk(buffer.addShared([message, new Uint8Array(1)]))
  t.ok(buffer.addShared([message]))
  t.notOk(buffer.add(new Uint8Array(0)))
  t.match(buffer, { size: 2, bytes: 100 })
})

t.test('takeSent() returns unacknowledged messages only once', async (t) => {
  const buffer = filled(10, 10, 10, 10)
  buffer.nextBatch(30)
  buffer.acknowledge(1)
  t.strictSame(numbers(buffer.takeSent()), [2, 3])
  t.strictSame(numbers(buffer.takeSent()), [])
  t.strictSame(numbers(buffer.takeAll()), [4])
  t.match(buffer, { isEmpty: true, bytes: 0 })
})

t.test('extra acknowledgments do not remove unsent messages', async (t) => {
  const buffer = filled(10, 10, 10)
  buffer.nextBatch(10)
  buffer.acknowledge(3)
  t.strictSame(numbers(buffer.takeAll()), [2, 3])
})

t.test('rewind() resends messages, except those acknowledged in the meantime', async (t) => {
  const buffer = filled(10, 10, 10, 10)
  buffer.nextBatch(30)
  buffer.rewind()
  buffer.acknowledgeThrough(2)
  buffer.acknowledgeThrough(1)
  t.equal(buffer.firstUnsentSequence, 3)
  t.strictSame(numbers(buffer.nextBatch(100, 20)), [3, 4])
  buffer.acknowledgeThrough(99)
  t.match(buffer, { isEmpty: true, end: 5 })
})

t.test('flushed() resolves when earlier messages are acknowledged, on timeout, or on releaseWaiters()', async (t) => {
  const buffer = filled(10, 10)
  const ended: string[] = []
  void buffer.flushed(systemClock, 60_000).then(() => ended.push('two'))
  buffer.add(Uint8Array.of(3))
  void buffer.flushed(systemClock, 60_000).then(() => ended.push('three'))
  buffer.acknowledgeThrough(1)
  await turn()
  t.strictSame(ended, [])
  buffer.acknowledgeThrough(2)
  await turn()
  t.strictSame(ended, ['two'])
  const timers: (() => void)[] = []
  const limited = buffer.flushed({ ...systemClock, after: (_, run) => (timers.push(run), () => undefined) }, 1)
  timers[0]?.()
  await limited
  buffer.releaseWaiters()
  await turn()
  t.strictSame(ended, ['two', 'three'])
  t.equal(buffer.size, 1)
})
