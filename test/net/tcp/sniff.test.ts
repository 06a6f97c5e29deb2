import t from 'tap'
import { preamble, sniffProtocol, sniffSharedPort } from '../../../lib/net/tcp/sniff.js'

t.test('detects the protocol from the first bytes', async (t) => {
  t.equal(sniffProtocol(preamble), 'peer')
  t.equal(sniffProtocol(Buffer.concat([preamble, Buffer.from('more')])), 'peer')
  t.equal(sniffProtocol(Uint8Array.of(0x16, 3, 1, 0, 5)), 'tls')
  const lines = ['GET / HTTP/1.1', 'POST /x', 'PUT /', 'DELETE /', 'OPTIONS *', 'CONNECT a:1', 'PATCH /', 'PRI *']
  for (const line of lines) {
    t.equal(sniffProtocol(Buffer.from(line)), 'http', line)
  }
  const others = ['get / ', 'GETS / ', 'SSH-2.0-', '\0', ' GET', '\x16\x01', '\x89PNG\r\n\x1a\n', '\x89TELEPA\r']
  for (const text of others) {
    t.equal(sniffProtocol(Buffer.from(text, 'latin1')), 'unknown', JSON.stringify(text))
  }
})

t.test('waits for more bytes while the protocol is ambiguous, but never needs more than eight', async (t) => {
  t.equal(sniffProtocol(new Uint8Array(0)), undefined)
  for (const whole of [preamble, Buffer.from('GET '), Buffer.from('CONNECT '), Uint8Array.of(0x16, 3)]) {
    for (let length = 1; length < whole.length; length++) t.equal(sniffProtocol(whole.subarray(0, length)), undefined)
    t.not(sniffProtocol(whole), undefined)
  }
  for (let first = 0; first < 256; first++) t.not(sniffProtocol(new Uint8Array(8).fill(first)), undefined)
})

t.test('on a shared port, every connection that is not from a peer is classified as a client connection', async (t) => {
  const verdicts = [true, false, undefined]
  for (const verdict of verdicts) {
    const sniffed = (bytes: Uint8Array) => sniffSharedPort(bytes, () => verdict)
    t.equal(sniffed(preamble), 'peer')
    t.equal(sniffed(preamble.subarray(0, 3)), undefined)
    for (const text of ['GET / HTTP/1.1', 'PROPFIND /', '\r\nGET /', '\0']) {
      t.equal(sniffed(Buffer.from(text)), 'client', JSON.stringify(text))
    }
  }
  const hello = Uint8Array.of(0x16, 3, 1)
  t.strictSame(
    verdicts.map((verdict) => sniffSharedPort(hello, () => verdict)),
    ['tls', 'client', undefined],
  )
})
