import t from 'tap'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { systemClock } from '../../../lib/common/time/clock.js'
import type { Telepathine } from '../../../lib/index.js'
import type { EncodedItem } from '../../../lib/peer/events/encoded-item.js'
import { Stream, type StreamOptions } from '../../../lib/peer/events/stream.js'
import { Simulation } from '../../../simulation/index.js'
import { collectGarbage } from '../../fixtures/garbage.js'

const megabyte = 1 << 20
const range = (length: number) => Array.from({ length }, (_, i) => i)

function streamOf(options: StreamOptions = {}) {
  let push: ((item: EncodedItem) => void) | undefined
  let closed = 0
  const subscribe = (to: typeof push) => {
    push = to
    return () => {
      push = undefined
      closed++
    }
  }
  const stream = new Stream(options, systemClock, subscribe, ({ name }) => (name === 'NaN' ? undefined : Number(name)))
  const pushNumber = (item: number, bytes = 1) =>
    push?.({ from: 'a', name: String(item), latin1: 'x'.repeat(bytes), expiresAt: undefined })
  return { stream, push: pushNumber, closed: () => closed }
}

/** Reads a stream to its end, and returns its items and any error. */
async function readAll<T>(stream: Stream<T>): Promise<{ items: T[]; error?: unknown }> {
  const items: T[] = []
  try {
    for await (const item of stream) items.push(item)
    return { items }
  } catch (error) {
    return { items, error }
  }
}

t.test('items arrive in order, whether they are pushed before or after next() is called', async (t) => {
  const { stream, push } = streamOf()
  push(1)
  push(2)
  t.strictSame(
    [await stream.next(), await stream.next()],
    [
      { done: false, value: 1 },
      { done: false, value: 2 },
    ],
  )
  const waiting = [stream.next(), stream.next()]
  push(3)
  push(4)
  t.strictSame(
    (await Promise.all(waiting)).map(({ value }) => value as number),
    [3, 4],
  )
})

t.test('a reader that keeps up gets every item of a batch, even if the batch exceeds 64 MB', async (t) => {
  const { stream, push } = streamOf()
  const reading = readAll(stream)
  for (const item of range(3_000)) push(item, megabyte)
  await nextTurn()
  t.equal(stream.hasEnded, false)
  stream.end()
  t.strictSame(await reading, { items: range(3_000) })
})

t.test('a reader that falls 64 MB behind gets the buffered items and then ERR_OVERLOAD', async (t) => {
  const { stream, push, closed } = streamOf()
  for (const item of range(200)) {
    push(item, megabyte)
    await nextTurn()
    if (item < 100) await stream.next()
  }
  const { items, error } = await readAll(stream)
  t.strictSame(items, range(164).slice(100))
  t.match(error, { code: 'ERR_OVERLOAD', message: /64 MB behind \(64 items\).*buffer option/ })
  t.strictSame([closed(), stream.missed, (await stream.next()).done], [1, 0, true])
})

t.test('a malformed item is skipped', async (t) => {
  const { stream, push } = streamOf()
  for (const item of [1, NaN, 3]) push(item)
  stream.end()
  t.strictSame(await readAll(stream), { items: [1, 3] })
})

t.test('a stream that ends before its reader is found to be too slow closes once, without an error', async (t) => {
  const { stream, push, closed } = streamOf()
  push(1, 100 * megabyte)
  stream.end()
  await nextTurn()
  t.strictSame([await readAll(stream), closed()], [{ items: [1] }, 1])
})

t.test('a stream with the buffer option has no limit in bytes', async (t) => {
  const { stream, push } = streamOf({ buffer: 2 })
  for (const item of [1, 2, 3]) push(item, 100 * megabyte)
  await nextTurn()
  stream.end()
  t.strictSame(await readAll(stream), { items: [2, 3] })
})

/** For each kind of stream, how to open it and how to send it an item. */
const sources: Record<
  string,
  [(peer: Telepathine) => Stream<unknown>, (peer: Telepathine, key: string, value: unknown) => unknown]
> = {
  'watch()': [(peer) => peer.watch('**'), (peer, key, value) => peer.set(key, value)],
  'listen()': [(peer) => peer.listen('**'), (peer, key, value) => peer.say(key, value)],
  'map.watch()': [(peer) => peer.map('m').watch(), (peer, key, value) => peer.map('m').set(key, value)],
}

async function usedMemory(): Promise<number> {
  await collectGarbage()
  const { heapUsed, arrayBuffers } = process.memoryUsage()
  return heapUsed + arrayBuffers
}

const valueOf = (item: unknown) => Reflect.get(item as object, 'data') ?? Reflect.get(item as object, 'value')

for (const [name, [open, send]] of Object.entries(sources)) {
  t.test(`${name} drops nothing from a burst`, async (t) => {
    const sim = new Simulation({ peers: 2, seed: 1 })
    const [sender, receiver] = sim.peers as [Telepathine, Telepathine]
    await sim.run(2_000)
    const reading = readAll(open(receiver))
    for (const i of range(3_000)) send(sender, `key ${i}`, i)
    await sim.run(2_000)
    await receiver.stop()
    const { items, error } = await reading
    t.strictSame([items.length, error], [3_000, undefined])
  })

  t.test(`${name} buffers little more than the encoded bytes, once for all streams`, async (t) => {
    const sim = new Simulation({ peers: 2, seed: 1 })
    const [sender, receiver] = sim.peers as [Telepathine, Telepathine]
    await sim.run(2_000)
    const streams = range(40).map(() => open(receiver))
    // About 1 kB when encoded, but 400 kB when decoded, because V8 stores integer keys in an array.
    const value = range(100).map(() => ({ 200: 5, 404: 1, 500: 0 }))
    const before = await usedMemory()
    for (const i of range(500)) send(sender, `key ${i}`, value)
    await sim.run(2_000)
    t.ok((await usedMemory()) - before < 16 * megabyte)
    await receiver.stop()
    t.strictSame(valueOf((await streams[0]!.next()).value), value)
    let count = 0
    for await (const _ of streams[1]!) count++
    t.equal(count, 500)
  })

  t.test(`${name} gives each reader its own copy of a value`, async (t) => {
    const sim = new Simulation({ peers: 2, seed: 1 })
    const [sender, receiver] = sim.peers as [Telepathine, Telepathine]
    await sim.run(2_000)
    const [first, second] = [open(receiver), open(receiver)]
    const bytes = Buffer.from(range(256))
    send(sender, 'key', bytes)
    await sim.run(2_000)
    valueOf((await first.next()).value).fill(0)
    t.strictSame(valueOf((await second.next()).value), bytes)
  })

  t.test(`${name} stops buffering at 64 MB if nobody reads it`, async (t) => {
    const sim = new Simulation({ peers: 2, seed: 1 })
    const [sender, receiver] = sim.peers as [Telepathine, Telepathine]
    await sim.run(2_000)
    const stream = open(receiver)
    for (const i of range(18)) {
      send(sender, 'key', Buffer.alloc(4 * megabyte, i))
      await sim.run(1_000)
    }
    await receiver.stop()
    const { items, error } = await readAll(stream)
    t.equal(items.length, 16)
    t.match(error, { code: 'ERR_OVERLOAD' })
  })
}

t.test(
  'with the buffer option, a slow consumer loses the oldest items, and the missed property counts them',
  async (t) => {
    const { stream, push } = streamOf({ buffer: 2 })
    for (const item of [1, 2, 3, 4]) push(item)
    t.equal(stream.missed, 2)
    t.equal((await stream.next()).value, 3)
  },
)

t.test('a break statement, an abort signal and end() each close the stream exactly once', async (t) => {
  const left = streamOf()
  left.push(1)
  for await (const item of left.stream) if (item === 1) break
  t.equal(left.closed(), 1)

  const controller = new AbortController()
  const aborted = streamOf({ signal: controller.signal })
  aborted.push(1)
  const reading = aborted.stream.next().then(() => aborted.stream.next())
  controller.abort()
  t.equal((await reading).done, true)
  t.equal(aborted.closed(), 1)

  const ended = streamOf()
  ended.push(1)
  ended.stream.end()
  ended.stream.end()
  const seen: number[] = []
  for await (const item of ended.stream) seen.push(item)
  t.strictSame(seen, [1], 'what waited is still given')
  t.equal(ended.closed(), 1)
})

t.test('a stream whose signal is already aborted ends immediately', async (t) => {
  const { stream, closed } = streamOf({ signal: AbortSignal.abort() })
  t.equal((await stream.next()).done, true)
  t.equal(closed(), 1)
})

t.test('an invalid buffer or signal option throws ERR_OPTION', async (t) => {
  for (const buffer of [0, -1, 1.5, NaN, '5' as unknown as number]) {
    t.throws(() => streamOf({ buffer }), { code: 'ERR_OPTION' })
  }
  t.throws(() => streamOf({ signal: {} as AbortSignal }), { code: 'ERR_OPTION' })
})
