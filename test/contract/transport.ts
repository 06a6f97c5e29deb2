import root, { type Test } from 'tap'
import type { OpenOptions, Transport } from '../../lib/net/transport.js'
import { message, RecordingTransport } from '../net/fixtures/recording-transport.js'

/** A configuration to test a transport with. */
export interface Variant {
  readonly open: () => Partial<OpenOptions>
  /** Encryption overhead per datagram, in bytes. Undefined if the transport sends no datagrams. */
  readonly datagramOverheadBytes: number | undefined
}

const plain: Variant = { open: () => ({}), datagramOverheadBytes: 0 }

/** Tests the contract that every {@link Transport} must meet, using up to three instances on loopback. */
export async function transportContract(make: () => Transport, variant = plain, t: Test = root): Promise<void> {
  const { open, datagramOverheadBytes } = variant
  const openAll = async (t: Test, count: number): Promise<RecordingTransport[]> => {
    const all = await Promise.all(Array.from({ length: count }, () => new RecordingTransport(make()).open(open())))
    t.teardown(() => Promise.all(all.map((each) => each.transport.close(0))))
    return all
  }

  const noDatagrams = datagramOverheadBytes === undefined && 'no datagrams'
  await t.test('a datagram arrives intact, with its parts concatenated', { skip: noDatagrams }, async (t) => {
    const bytes = 13 + (datagramOverheadBytes ?? 0)
    const [a, b] = (await openAll(t, 2)) as [RecordingTransport, RecordingTransport]
    a.transport.sendDatagram(b.name, [Buffer.from('one '), Buffer.from('two '), Buffer.from('three')])
    t.equal((await b.until('datagram')).text, 'one two three')
    t.match(a.transport.traffic, { datagramsOut: 1, datagramBytesOut: bytes })
    t.match(b.transport.traffic, { datagramsIn: 1, datagramBytesIn: bytes, rejected: 0 })
  })

  await t.test("frames arrive intact and in order, with the sender's name", async (t) => {
    const [a, b] = (await openAll(t, 2)) as [RecordingTransport, RecordingTransport]
    const sent = Array.from({ length: 500 }, (_, i) => `frame ${i} ${'x'.repeat((i * 37) % 3_000)}`)
    for (const text of sent) a.transport.sendFrame(b.name, [Buffer.from(text.slice(0, 3)), Buffer.from(text.slice(3))])
    t.ok(a.transport.backlog(b.name) > 0, 'frames wait for the connection')
    await b.until('frame', (event) => event.text.startsWith('frame 499 '))
    t.strictSame(
      b.all('frame').map(({ bytes }) => Buffer.from(bytes).toString()),
      sent,
    )
    t.ok(b.all('frame').every(({ from }) => from === a.name))
    t.equal(a.transport.backlog(b.name), 0)
    t.match(a.transport.traffic, { framesOut: 500, dropped: 0 })
    t.match(b.transport.traffic, { framesIn: 500 })
  })

  await t.test('a response reuses the connection of the request', async (t) => {
    const [a, b] = (await openAll(t, 2)) as [RecordingTransport, RecordingTransport]
    a.transport.sendFrame(b.name, message('question'))
    await b.until('frame')
    b.transport.sendFrame(a.name, message('answer'))
    t.match(await a.until('frame'), { text: 'answer', from: b.name })
    t.strictSame(
      [a, b].map((each) => each.all('linkUp').map(({ peer }) => peer)),
      [[b.name], [a.name]],
    )
  })

  await t.test('frames of every size around the chunk size arrive unchanged', async (t) => {
    const [a, b] = (await openAll(t, 2)) as [RecordingTransport, RecordingTransport]
    const sizes = [0, 1, 65_535, 65_536, 65_537, 131_072, 131_073, 1_000_000]
    for (const size of sizes) {
      const bytes = Buffer.from(new Uint8Array(size).map((_, i) => (i * 31) % 251))
      a.transport.sendFrame(b.name, [bytes])
      const event = await b.until('frame', (event) => event.bytes.length === size)
      t.ok(bytes.equals(event.bytes), `${size} bytes`)
    }
  })

  await t.test('an unreachable peer is reported, and its frames are dropped', async (t) => {
    const [a, b] = (await openAll(t, 2)) as [RecordingTransport, RecordingTransport]
    await b.transport.close()
    a.transport.sendFrame(b.name, message('anybody?'))
    t.match(await a.until('linkDown'), { peer: b.name, how: 'refused' })
    t.equal(a.transport.backlog(b.name), 0)
    t.equal(a.transport.traffic.dropped, 1)
    a.transport.sendDatagram(b.name, message('anybody?'))
  })

  await t.test('frames that are sent just before close() still arrive', async (t) => {
    const [a, b] = (await openAll(t, 2)) as [RecordingTransport, RecordingTransport]
    a.transport.sendFrame(b.name, [Buffer.alloc(3_000_000)])
    a.transport.sendFrame(b.name, message('goodbye'))
    await a.transport.close(5_000)
    t.equal((await b.until('frame', ({ bytes }) => bytes.length === 3_000_000)).from, a.name)
    await b.until('frame', ({ text }) => text === 'goodbye')
    await b.until('linkDown', ({ peer }) => peer === a.name)
  })

  await t.test('a closed transport emits no events, and can be closed twice', async (t) => {
    const [a, b] = (await openAll(t, 2)) as [RecordingTransport, RecordingTransport]
    a.transport.sendFrame(b.name, message('hello'))
    await b.until('frame')
    await Promise.all([b.transport.close(), b.transport.close()])
    const before = b.events.length
    await a.until('linkDown', ({ peer }) => peer === b.name)
    await b.transport.close()
    b.transport.sendDatagram(a.name, message('ghost'))
    t.equal(b.transport.sendFrame(a.name, message('ghost')), 0)
    if (!noDatagrams) {
      a.transport.sendDatagram(a.name, message('self'))
      await a.until('datagram')
      t.equal(a.all('datagram').length, 1)
    }
    t.equal(b.events.length, before)
  })

  await t.test('each frame arrives once if both peers dial at the same time', async (t) => {
    const [a, b] = (await openAll(t, 2)) as [RecordingTransport, RecordingTransport]
    const numbers = Array.from({ length: 50 }, (_, i) => `${i}`)
    a.transport.keep([b.name])
    b.transport.keep([a.name])
    for (const number of numbers) {
      a.transport.sendFrame(b.name, message(number))
      b.transport.sendFrame(a.name, message(number))
    }
    await Promise.all([a, b].map((each) => each.until('frame', () => each.all('frame').length >= numbers.length)))
    for (const each of [a, b]) t.strictSame(each.texts().sort(), [...numbers].sort())
    t.strictSame([...a.all('linkDown'), ...b.all('linkDown')], [])
  })

  await t.test('emits linkDown with "refused" when a peer that was passed to keep() shuts down', async (t) => {
    const [a, b, c] = (await openAll(t, 3)) as [RecordingTransport, RecordingTransport, RecordingTransport]
    a.transport.keep([b.name, c.name])
    await a.until('linkUp', ({ peer }) => peer === b.name)
    await a.until('linkUp', ({ peer }) => peer === c.name)
    await b.transport.close(0)
    await a.until('linkDown', ({ peer, how }) => peer === b.name && how === 'refused')
    t.strictSame(
      a.all('linkDown').filter(({ peer }) => peer === c.name),
      [],
    )
  })

  await t.test('drop() emits no local linkDown event, and the dropped peer can be reached again', async (t) => {
    const [a, b] = (await openAll(t, 2)) as [RecordingTransport, RecordingTransport]
    a.transport.sendFrame(b.name, message('one'))
    await b.until('frame')
    a.transport.drop(b.name)
    await b.until('linkDown', ({ peer, how }) => peer === a.name && how === 'closed')
    a.transport.sendFrame(b.name, message('two'))
    await b.until('frame', ({ text }) => text === 'two')
    t.strictSame(a.all('linkDown'), [])
  })

  await t.test('a malformed peer name is reported as unreachable rather than as an error', async (t) => {
    const [a] = (await openAll(t, 1)) as [RecordingTransport]
    for (const name of ['', ':', 'nonsense', '1.2.3:5', '127.0.0.1:0', '__proto__', 'a'.repeat(10_000)]) {
      a.transport.sendDatagram(name, message('x'))
      a.transport.sendFrame(name, message('x'))
      await a.until('linkDown', ({ peer, how }) => peer === name && how === 'unreachable')
    }
    t.equal(a.all('error').length, 0)
  })
}
