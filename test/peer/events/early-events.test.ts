import t from 'tap'
import { EarlyEvents } from '../../../lib/peer/events/early-events.js'

function event(name: string, data: Uint8Array, expiresAt: number): Parameters<EarlyEvents['add']> {
  return [{ name, expiresAt, forNewcomers: true }, data]
}

t.test('events are buffered until startup, unless they expire first', async (t) => {
  const events = new EarlyEvents(1_000)
  events.add(...event('short', Uint8Array.of(1), 10))
  events.add(...event('long', Uint8Array.of(2), 30))
  t.strictSame(
    events.take(20).map(({ name }) => name),
    ['long'],
  )
  t.strictSame(events.take(20), [], 'each is sent once')
})

t.test('event data is copied, because the encoder reuses its buffer', async (t) => {
  const events = new EarlyEvents(1_000)
  const buffer = Uint8Array.of(1)
  events.add(...event('a', buffer, 10))
  buffer[0] = 2
  t.strictSame(events.take(0)[0]?.data, Uint8Array.of(1))
})

t.test('add() throws ERR_OVERLOAD if the event would exceed the buffer limit', async (t) => {
  const events = new EarlyEvents(300)
  events.add(...event('a', new Uint8Array(100), 10))
  t.throws(() => events.add(...event('b', new Uint8Array(101), 10)), { code: 'ERR_OVERLOAD' })
  t.equal(events.take(0).length, 1)
})
