import t from 'tap'
import { EarlyEvents } from '../../../lib/peer/events/early-events.js'
import { Simulation } from '../../../simulation/index.js'

function event(name: string, data: Uint8Array): Parameters<EarlyEvents['add']> {
  return [{ name, durationMs: 10, forNewcomers: true }, data]
}

t.test('the TTL of an event that is published before ready() starts at ready()', async (t) => {
  const sim = new Simulation({ peers: 1, seed: 1 })
  const heard: string[] = []
  sim.peers[0]!.hear('**', (_data, _from, name) => heard.push(name))
  await sim.run(2_000)
  const sender = sim.add()
  sender.say('hello')
  // Canceling the start keeps the event for the next one.
  await sender.stop()
  await sim.run(60_000)
  t.strictSame(heard, [])
  sender.start()
  await sim.run(15_000)
  t.strictSame(heard, ['hello'])

  sim.add().hear('hello', () => heard.push('within the TTL'))
  await sim.run(6_000)
  sim.add().hear('hello', () => heard.push('after the TTL'))
  await sim.run(6_000)
  t.strictSame(heard, ['hello', 'within the TTL'])
})

t.test('each buffered event is taken once, in order', async (t) => {
  const events = new EarlyEvents(1_000)
  events.add(...event('first', Uint8Array.of(1)))
  events.add(...event('second', Uint8Array.of(2)))
  t.strictSame(
    events.take().map(({ name }) => name),
    ['first', 'second'],
  )
  t.strictSame(events.take(), [])
})

t.test('event data is copied, because the encoder reuses its buffer', async (t) => {
  const events = new EarlyEvents(1_000)
  const buffer = Uint8Array.of(1)
  events.add(...event('a', buffer))
  buffer[0] = 2
  t.strictSame(events.take()[0]?.data, Uint8Array.of(1))
})

t.test('add() throws ERR_OVERLOAD if the event would exceed the buffer limit', async (t) => {
  const events = new EarlyEvents(300)
  events.add(...event('a', new Uint8Array(100)))
  t.throws(() => events.add(...event('b', new Uint8Array(101))), { code: 'ERR_OVERLOAD' })
  t.equal(events.take().length, 1)
})
