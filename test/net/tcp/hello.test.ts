import fc from 'fast-check'
import t from 'tap'
import { decodeHello, encodeHello } from '../../../lib/net/tcp/hello.js'
import { preamble } from '../../../lib/net/tcp/sniff.js'
import { holds } from '../../fixtures/holds.js'

const hello = {
  instance: '0123456789abcdef',
  serial: 0xfeed_beef,
  cluster: 'Größe 1',
  name: '[::1]:9000',
  compress: true,
}

const frameOf = (bytes: Uint8Array): Uint8Array => bytes.subarray(preamble.length + 4)

t.test('a hello is decoded after the preamble and its length', async (t) => {
  const bytes = Buffer.from(encodeHello(hello))
  t.ok(bytes.subarray(0, 8).equals(preamble))
  t.equal(bytes.readUInt32BE(8), bytes.length - 12)
  t.strictSame(decodeHello(frameOf(bytes)), hello)
  t.equal(bytes.length, 8 + 4 + 18 + 9 + 10)
})

t.test('a truncated hello is refused, and additional fields are ignored', async (t) => {
  const frame = frameOf(encodeHello(hello))
  for (let length = 0; length < frame.length - 1; length++) {
    t.ok('cause' in decodeHello(frame.subarray(0, length)), `${length} bytes`)
  }
  t.strictSame(decodeHello(Buffer.concat([frame, Buffer.from('x')])), hello)
})

t.test('the last byte carries the compress option', async (t) => {
  for (const [byte, compress] of [false, undefined, true].entries()) {
    const frame = frameOf(encodeHello({ ...hello, compress }))
    t.equal(frame.at(-1), byte)
    t.strictSame(decodeHello(frame), { ...hello, compress })
  }
})

t.test('a missing or unknown compress byte disables compression', async (t) => {
  const upToName = frameOf(encodeHello(hello)).subarray(0, -1)
  for (const rest of [[], [3], [255]]) {
    t.strictSame(decodeHello(Uint8Array.of(...upToName, ...rest)), { ...hello, compress: false })
  }
})

t.test('another protocol version is reported', async (t) => {
  const frame = Buffer.from(frameOf(encodeHello(hello)))
  frame[0] = 2
  t.strictSame(decodeHello(frame), { cause: 'cluster', reason: 'protocol version 2, not 1' })
})

t.test('a name that cannot be dialled or is not canonical is refused', async (t) => {
  for (const name of ['', ':9000', 'localhost', '127.0.0.1:0', 'LOCALHOST:1', '[0::1]:1', 'a:1\0']) {
    t.match(
      decodeHello(frameOf(encodeHello({ ...hello, name }))),
      { cause: 'malformed', reason: /^malformed/ },
      JSON.stringify(name),
    )
  }
})

t.test('invalid bytes never throw', async () => {
  const bytes = fc.uint8Array({ maxLength: 80 })
  holds(fc.property(bytes, (rest) => 'cause' in decodeHello(Uint8Array.of(1, ...rest))))
})
