import t from 'tap'
import type { PeerPort } from '../../lib/peer/port.js'
import { frameHeaderBytes, readHeader, readParts, splitIntoParts, writeHeader } from '../../lib/socketio/frame.js'
import { encodeMessage, HubMessageKind, maxMessageBytes } from '../../lib/socketio/message.js'
import { RemotePeer } from '../../lib/socketio/remote-peer.js'

/**
 * Creates a `RemotePeer` whose connection applies backpressure after any frame larger than `roomBytes`. `sent` records
 * the sequence number of each message part that it sends.
 */
function setup(roomBytes = Infinity): { peer: RemotePeer; sent: number[] } {
  const sent: number[] = []
  const port = {
    incarnation: 1,
    backlog: () => 0,
    send(_to: string, bytes: readonly Uint8Array[]): number {
      const frame = Buffer.concat(bytes)
      let number = readHeader(frame)!.first
      readParts(frame, () => void sent.push(number++))
      return frame.length > roomBytes ? 1e9 : 0
    },
  }
  const peer = new RemotePeer('b', port as unknown as PeerPort, 1, () => undefined)
  peer.isAlive = true
  peer.start(encodeMessage([HubMessageKind.servers, []]))
  return { peer, sent }
}

const acknowledge = (peer: RemotePeer, acknowledged: number): boolean => {
  return receive(peer, acknowledged, 0)
}

/** Delivers a frame to `peer`, with the given acknowledgment and with message parts numbered from `first`. */
function receive(peer: RemotePeer, acknowledged: number, first: number, ...parts: Buffer[]): boolean {
  const frame = Buffer.concat([writeHeader({ sender: 2, receiver: 1, acknowledged, first }), ...parts])
  peer.acknowledged(readHeader(frame)!, frame)
  return peer.receive(readHeader(frame)!, frame)
}

t.test('holds back message parts under backpressure, and resends them until they are acknowledged', async (t) => {
  const { peer, sent } = setup(30_000)
  for (let i = 0; i < 4; i++) peer.add(splitIntoParts(encodeMessage('x'.repeat(40_000).split(' '))))
  peer.flush()
  t.strictSame(sent, [1, 2])
  t.notOk(peer.canSendImmediately, 'volatile messages are left out')
  peer.handleDrain()
  t.strictSame(sent, [1, 2, 3])
  acknowledge(peer, 2)
  peer.resend()
  t.strictSame(sent, [1, 2, 3, 3])
  peer.handleDrain()
  peer.handleDrain()
  t.strictSame(sent, [1, 2, 3, 3, 4, 5])
  acknowledge(peer, 5)
  t.notOk(peer.resendIfOverdue())
  t.equal(peer.nextSequence, 6)
})

t.test('resendIfOverdue() resends a message only if it is still unacknowledged on the second call', async (t) => {
  const { peer, sent } = setup()
  peer.flush()
  t.ok(peer.resendIfOverdue())
  t.strictSame(sent, [1])
  peer.resendIfOverdue()
  t.strictSame(sent, [1, 1])
})

t.test('stops buffering for a peer that never acknowledges, to bound memory use', async (t) => {
  const { peer } = setup()
  const parts = splitIntoParts(new Uint8Array(maxMessageBytes))
  t.ok(peer.add(parts))
  t.notOk(peer.add([...parts, ...parts]))
  peer.close()
  t.ok(peer.add(parts), 'and takes no more')
  t.notOk(peer.resendIfOverdue())
  t.equal(frameHeaderBytes, writeHeader({ sender: 1, receiver: 1, acknowledged: 0, first: 0 }).length)
})

t.test('buffered messages survive frame reordering, but are dropped if the remote peer resets', (t) => {
  const { peer } = setup()
  const [start, second] = [
    splitIntoParts(encodeMessage([HubMessageKind.servers, []]), 'start'),
    splitIntoParts(encodeMessage([HubMessageKind.closed, 's'])),
  ]
  peer.add(splitIntoParts(encodeMessage([HubMessageKind.closed, 's'])))
  // Delivers the frames out of order, as happens when a new connection is faster than the one that it replaces.
  receive(peer, 1, 2, ...second)
  receive(peer, 0, 1, ...start)
  t.ok(peer.isOpen)
  receive(peer, 1, 2, ...second)
  receive(peer, 0, 1, ...start)
  t.ok(peer.isOpen)
  t.ok(peer.resendIfOverdue(), 'the message waits')
  receive(peer, 0, 3, ...start)
  t.notOk(peer.isOpen)
  t.end()
})
