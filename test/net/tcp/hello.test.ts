import fc from 'fast-check'
import t from 'tap'
import { decodeHello, encodeHello } from '../../../lib/net/tcp/hello.js'
import { preamble } from '../../../lib/net/tcp/sniff.js'
import { assertProperty } from '../../fixtures/holds.js'

const hello = {
  instance: '0123456789abcdef',
  serial: 0x3eed_beef,
  cluster: 'Größe 1',
  name: '[::1]:9000',
  compress: true,
}

const frameOf = (bytes: Uint8Array): Uint8Array => bytes.subarray(preamble.length + 4)

t.test('a hello message round-trips, and is preceded by the preamble and a length prefix', async (t) => {
  const bytes = Buffer.from(encodeHello(hello))
  t.ok(bytes.subarray(0, 8).equals(preamble))
  t.equal(bytes.readUInt32BE(8), bytes.length - 12)
  t.strictSame(decodeHello(frameOf(bytes)), hello)
  t.equal(bytes.length, 8 + 4 + 17 + 9 + 10)
})

t.test('a truncated hello message is rejected, and additional fields are ignored', async (t) => {
  const frame = frameOf(encodeHello(hello))
  for (let length = 0; length < frame.length; length++) {
    t.ok('code' in decodeHello(frame.subarray(0, length)), `${length} bytes`)
  }
  t.strictSame(decodeHello(Buffer.concat([frame, Buffer.from('\x02x')])), hello)
})

t.test("the compress option is encoded in the top bits of the hello message's serial number", async (t) => {
  for (const [compress, word] of [
    [false, 0x3eed_beef],
    [undefined, 0xbeed_beef],
    [true, 0xfeed_beef],
  ] as const) {
    const frame = Buffer.from(frameOf(encodeHello({ ...hello, compress })))
    t.equal(frame.readUInt32BE(9), word)
    t.ok(frame.toString().endsWith(hello.name))
    t.strictSame(decodeHello(frame), { ...hello, compress })
  }
})

t.test('a different protocol version is rejected with a reason that gives both version numbers', async (t) => {
  const frame = Buffer.from(frameOf(encodeHello(hello)))
  frame[0] = 2
  t.strictSame(decodeHello(frame), { code: 'cluster', reason: 'protocol version 2, not 1' })
})

t.test('a hello message is rejected if its peer name is not a canonical, connectable address', async (t) => {
  for (const name of ['', ':9000', 'localhost', '127.0.0.1:0', 'LOCALHOST:1', '[0::1]:1', 'a:1\0']) {
    t.match(
      decodeHello(frameOf(encodeHello({ ...hello, name }))),
      { code: 'malformed', reason: /^malformed/ },
      JSON.stringify(name),
    )
  }
})

t.test('invalid bytes are rejected without throwing', async () => {
  const bytes = fc.uint8Array({ maxLength: 80 })
  assertProperty(fc.property(bytes, (rest) => 'code' in decodeHello(Uint8Array.of(1, ...rest))))
})
