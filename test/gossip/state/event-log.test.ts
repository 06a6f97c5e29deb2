import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { entryOverheadBytes } from '../../../lib/gossip/config.js'
import { Entry, Kind } from '../../../lib/gossip/state/entry.js'
import { EventLog } from '../../../lib/gossip/state/event-log.js'
import { copyValue, viewValue } from '../../../lib/gossip/state/value-heap.js'
import { assertProperty } from '../../fixtures/holds.js'
import '../../fixtures/checks.js'
import { long } from '../../fixtures/long.js'

interface Event {
  readonly version: number
  readonly key: string
  readonly deadline: number
  readonly value: Uint8Array
}

const sizeOf = ({ key, value }: Event): number => entryOverheadBytes + key.length + value.length

/** An event log, with a plain array of the same events as a reference. */
class Model {
  readonly log = new EventLog()
  events: Event[] = []
  #version = 0

  append(count: number, size: number, deadline: number, isReceived: boolean): void {
    const message = new Uint8Array(Math.max(count * size, isReceived ? 20_000 : 0)).map((_, i) => i & 255)
    for (let i = 0; i < count; i++) {
      const event = {
        version: ++this.#version,
        key: `e${i % 3}`,
        deadline: deadline + i,
        value: message.slice(i * size, (i + 1) * size),
      }
      const entry = new Entry(Kind.event, event.key, event.version, event.deadline)
      if (isReceived) this.log.appendReceived(entry, message, i * size, (i + 1) * size)
      else this.log.append(entry, message, i * size, (i + 1) * size)
      assert.deepEqual(copyValue(entry), event.value)
      this.events.push(event)
    }
    this.log.endMessage()
    // The log may share memory only with received messages, so overwriting a local buffer must not affect it.
    if (!isReceived) message.fill(0)
  }

  dropOldest(maxBytes: number): void {
    this.log.dropOldest(maxBytes)
    while (this.events.length > 1 && this.#bytes > maxBytes) this.events.shift()
  }

  expire(now: number): void {
    const next = this.log.expire(now)
    this.events = this.events.filter(({ deadline }) => deadline > now)
    const first = Math.min(...this.events.map(({ deadline }) => deadline))
    assert.ok(next > now && next <= first, `the next event expires at ${first}, not ${next}`)
  }

  replace(pick: number, size: number): void {
    const at = pick % Math.max(1, this.events.length)
    const event = this.events[at]
    if (event === undefined) return
    this.events[at] = { ...event, value: new Uint8Array(size).fill(7) }
    this.log.replaceValue(event.version, new Uint8Array(size).fill(7))
  }

  check(from: number): void {
    assert.equal(this.log.bytes, this.#bytes)
    const next = this.log.after(from)
    const read: Event[] = []
    for (let entry = next(); entry !== undefined; entry = next()) {
      const { version, key, deadline } = entry
      read.push({ version, key, deadline, value: copyValue(entry) })
    }
    assert.deepEqual(
      read,
      this.events.filter(({ version }) => version > from),
    )
  }

  get #bytes(): number {
    return this.events.reduce((sum, event) => sum + sizeOf(event), 0)
  }
}

long('events are read in order with their values after others were dropped, expired or replaced', async () => {
  const step = fc.record({
    what: fc.constantFrom('append', 'receive', 'drop', 'expire', 'replace'),
    count: fc.oneof(fc.nat(5), fc.nat(700)),
    size: fc.oneof(fc.nat(3), fc.nat(300)),
    time: fc.nat(1_000),
  })
  assertProperty(
    fc.property(fc.array(step, { maxLength: 30 }), fc.nat(3_000), (steps, from) => {
      const model = new Model()
      for (const { what, count, size, time } of steps) {
        if (what === 'append' || what === 'receive') model.append(count, size, time, what === 'receive')
        else if (what === 'drop') model.dropOldest(count * 100)
        else if (what === 'expire') model.expire(time)
        else model.replace(count, size)
        model.check(from)
      }
    }),
  )
})

t.test("a few events do not keep a large message's buffer in memory", async (t) => {
  const log = new EventLog()
  const message = new Uint8Array(60_000).fill(1)
  const append = (version: number): void => {
    log.appendReceived(new Entry(Kind.event, 'e', version, Infinity), message, version * 100, version * 100 + 100)
  }
  const memory = (): number => viewValue(log.after(0)() as Entry).buffer.byteLength
  for (let version = 1; version <= 500; version++) {
    append(version)
    log.endMessage()
  }
  t.ok(memory() <= 64 << 10)
  const buffers = new Set(log.getEntriesByKind(Kind.event, Kind.event).map((entry) => viewValue(entry).buffer))
  t.equal(buffers.size, 1, 'those of several messages share a block')
  const whole = new EventLog()
  for (let i = 0; i < 500; i++) {
    whole.appendReceived(new Entry(Kind.event, 'e', i + 1, Infinity), message, i * 100, i * 100 + 100)
  }
  whole.endMessage()
  t.equal(viewValue(whole.after(0)() as Entry).buffer, message.buffer, 'many events are not copied')
})

t.test('long-lived events do not retain the memory of their expired neighbors', async (t) => {
  const log = new EventLog()
  const value = new Uint8Array(1_000)
  for (let i = 0; i < 1_000; i++) {
    log.append(new Entry(Kind.event, 'e', i + 1, i % 100 === 0 ? Infinity : 10), value, 0, value.length)
  }
  log.expire(10)
  const buffers = new Set(log.getEntriesByKind(Kind.event, Kind.event).map((entry) => viewValue(entry).buffer))
  const held = [...buffers].reduce((sum, { byteLength }) => sum + byteLength, 0)
  t.ok(held <= 10_000 + (64 << 10), `${held} bytes are held for 10 values of 1,000`)
})

t.test('retained memory stays close to log.bytes, even if events fill only part of each message', async (t) => {
  for (const share of [0.1, 0.26, 0.5, 0.8]) {
    const log = new EventLog()
    for (let version = 1; version <= 50; version++) {
      log.appendReceived(new Entry(Kind.event, 'event', version, Infinity), new Uint8Array(58_000), 0, 58_000 * share)
      log.endMessage()
    }
    const buffers = new Set(log.getEntriesByKind(Kind.event, Kind.event).map((entry) => viewValue(entry).buffer))
    const held = [...buffers].reduce((sum, { byteLength }) => sum + byteLength, 0)
    t.ok(held < 1.4 * log.bytes, `${held} bytes for ${log.bytes}, at a share of ${share}`)
  }
})
