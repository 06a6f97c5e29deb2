import { once } from 'node:events'
import { MessageChannel } from 'node:worker_threads'
import t from 'tap'
import { copyBufferViews, MessageBatcher } from '../../../lib/queue/thread/messages.js'

t.test('items sent in one event loop iteration arrive in order as a single message', async (t) => {
  const { port1, port2 } = new MessageChannel()
  t.teardown(() => port1.close())
  const mailbox = new MessageBatcher<number>(port1)
  const received = async (): Promise<unknown> => ((await once(port2, 'message')) as unknown[])[0]
  mailbox.send(1)
  mailbox.send(2)
  await Promise.resolve()
  mailbox.send(3)
  t.strictSame(await received(), [1, 2, 3])
  mailbox.send(4)
  t.strictSame(await received(), [4])
})

t.test('a small Uint8Array view is copied, so that its large backing buffer is not sent', (t) => {
  const large = new Uint8Array(1_000_000).fill(7)
  const part = copyBufferViews(large.subarray(10, 13))
  t.strictSame([...part], [7, 7, 7])
  t.ok(part.buffer.byteLength < 2 * Buffer.poolSize, 'at most one pool, which Node.js 26 pads')
  t.equal(copyBufferViews(large), large, 'a whole buffer is not copied')
  const job = Object.freeze({ token: 'x', bytes: large.subarray(10, 13) })
  const [sent] = copyBufferViews([job] as const)
  t.ok(sent.token === 'x' && sent.bytes.buffer !== large.buffer, 'also within arrays and objects')
  t.end()
})
