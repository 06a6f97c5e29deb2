import t from 'tap'
import { encodeHeader, encodeHandshake, frameKinds, parseMessageOffsets } from '../../../lib/netcluster/packet.js'
import { long } from '../../fixtures/long.js'
import { until } from '../../fixtures/until.js'
import { RawConnection, on, serve } from '../fixtures/channels.js'

const empty = Buffer.of(0xc0)

function message(channel: string, event: string): Uint8Array {
  return Buffer.concat([encodeHeader(channel, event), empty])
}

t.test('a client that violates the protocol is disconnected, without affecting others', async (t) => {
  const server = await serve(t, { A: {} })
  const [one, two] = [await on(t, server, 'A'), await on(t, server, 'A')]
  const garbage: [string, (raw: RawConnection) => unknown][] = [
    ['no frames', (raw) => raw.socket.write('GET / HTTP/1.1\r\n\r\n')],
    ['no hello', (raw) => raw.send(message('A', 'log'))],
    ['another protocol', (raw) => raw.send(encodeHandshake(frameKinds.hello, { protocol: 2, channel: 'A' }))],
    ['another channel', (raw) => raw.send(encodeHandshake(frameKinds.hello, { protocol: 1, channel: 'B' }))],
    ['a frame too large', (raw) => raw.socket.write(Buffer.from('bfffffff', 'hex'))],
    ['a message for a different channel', async (raw) => (await raw.hello('A')).send(message('B', 'log'))],
    ['no message', async (raw) => (await raw.hello('A')).send(Buffer.of(frameKinds.message, 9, 9, 9))],
    [
      'a process id that is no number',
      (raw) => {
        const pid = { valueOf: 1, toString: 1 }
        raw.send(
          encodeHandshake(frameKinds.hello, { protocol: 1, channel: 'A', pid }),
          Buffer.of(frameKinds.message, 9, 9, 9),
        )
      },
    ],
    ['a frame of a server', async (raw) => (await raw.hello('A')).send(encodeHandshake(frameKinds.welcome, {}))],
  ]
  for (const [what, act] of garbage) {
    const raw = new RawConnection(t, server, 'A')
    await act(raw)
    await raw.closed
    t.pass(what)
  }
  one.agent.emit('end')
  t.strictSame(await two.before('end'), [])
})

t.test('parses messages that arrive byte by byte or several in one write', async (t) => {
  const server = await serve(t, { A: {} })
  const two = await on(t, server, 'A')
  const raw = await new RawConnection(t, server, 'A').hello('A')
  const bytes = Buffer.concat(
    [message('A', 'one'), message('A', 'two')].flatMap((frame) => {
      const header = Buffer.alloc(4)
      header.writeUInt32BE(frame.length)
      return [header, frame]
    }),
  )
  for (const byte of bytes) {
    raw.socket.write(Buffer.of(byte))
    await new Promise((resolve) => setImmediate(resolve))
  }
  t.strictSame(await two.before('two'), ['A:one'])
  raw.send(message('A', 'three'), message('A', 'four'))
  t.strictSame(await two.before('four'), ['A:one', 'A:two', 'A:three'])
  const acknowledged = () =>
    raw.frames.filter((frame) => frame[0] === frameKinds.acknowledged).map((frame) => frame[4]!)
  await until(() => acknowledged().reduce((sum, count) => sum + count, 0) === 4)
})

long("a stalled agent doesn't block other agents, and is later told how many messages it missed", async (t) => {
  const server = await serve(t, { A: {} })
  const [one, two] = [await on(t, server, 'A'), await on(t, server, 'A')]
  const stalled = await new RawConnection(t, server, 'A').hello('A')
  stalled.socket.pause()
  const count = 300
  for (let i = 0; i < count; i++) {
    if (one.agent.emit('n', Buffer.alloc(100_000))) continue
    await new Promise<void>((resolve) => one.agent.events.once('drain', resolve))
  }
  one.agent.emit('end')
  t.equal((await two.before('end')).length, count, '30 MB reached the other agent')
  stalled.socket.resume()
  const missed = () => stalled.frames.filter((frame) => frame[0] === frameKinds.missed)
  await until(() => missed().length > 0)
  one.agent.emit('after')
  const isAfter = (frame: Uint8Array) => parseMessageOffsets(frame) !== undefined && frame.length < 100
  await until(() => stalled.frames.some(isAfter))
  const heard = stalled.frames.filter((frame) => frame[0] === frameKinds.message).length
  const left = missed().reduce((sum, frame) => sum + Buffer.from(frame).readUInt32BE(1), 0)
  t.equal(heard + left, count + 2, `received ${heard}, missed ${left}`)
  t.ok(left > 0)
  t.ok(heard * 100_000 >= 16 * 1024 * 1024)
})
