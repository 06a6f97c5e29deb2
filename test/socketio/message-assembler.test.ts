import t from 'tap'
import { frameHeaderBytes, splitIntoParts } from '../../lib/socketio/frame.js'
import { MessageAssembler } from '../../lib/socketio/message-assembler.js'
import { encodeMessage, maxMessageBytes } from '../../lib/socketio/message.js'

t.test('rejects a message split into too many empty parts, and accepts the next one', (t) => {
  const messages: Buffer[] = []
  const inbox = new MessageAssembler(maxMessageBytes, (message) => void messages.push(message))
  const count = 10_000
  // Part headers without any content. The first has the start-of-stream flag, and the last has the end-of-message flag.
  const heads = Buffer.alloc(4 * count)
  heads.writeUInt32BE(0x4000_0000)
  heads.writeUInt32BE(0x8000_0000, heads.length - 4)
  t.notOk(inbox.addFrame(1, Buffer.concat([Buffer.alloc(frameHeaderBytes), heads])))
  t.equal(inbox.lastReceivedSequence, count)
  t.ok(
    inbox.addFrame(count + 1, Buffer.concat([Buffer.alloc(frameHeaderBytes), ...splitIntoParts(encodeMessage([1]))])),
  )
  t.equal(messages.length, 1)
  t.end()
})
