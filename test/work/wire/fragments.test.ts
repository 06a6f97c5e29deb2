import t from 'tap'
import { pick, seededRandom } from '../../../lib/common/pure/random.js'
import type { Clock } from '../../../lib/common/time/clock.js'
import { MessageKind } from '../../../lib/work/wire/frame.js'
import { FragmentReceiver, FragmentSender } from '../../../lib/work/wire/fragments.js'
import { Crew } from '../fixtures/crew.js'

const { inputFragment, outputFragment } = MessageKind

interface Sent {
  kind: number
  serial: number
  offset: number
  isLast: boolean
  bytes: Uint8Array
}

function recordingSender(now = () => 0) {
  const sent: Sent[] = []
  const sender = new FragmentSender({ now }, (kind, serial, offset, isLast, bytes) => {
    sent.push({ kind, serial, offset, isLast, bytes })
  })
  return { sender, sent }
}

const value = (bytes: number): Uint8Array => new Uint8Array(bytes).map((_, i) => i)
/** A clock that runs `soon` callbacks synchronously. */
const clock = {
  soon: (run: () => void) => {
    run()
    return () => undefined
  },
} as unknown as Clock

t.test('a large value is sent in fragments and reassembled', async (t) => {
  const { sender, sent } = recordingSender()
  const receiver = new FragmentReceiver()
  let isSent = false
  const large = value(500_000)
  sender.add(inputFragment, 1, large, () => (isSent = true))
  for (const { offset, isLast, bytes } of sent) {
    t.ok(receiver.append(offset, isLast, bytes))
    sender.handleAck(inputFragment, 1, receiver.takeAckBytes())
  }
  t.notOk(isSent, 'the last bytes are acknowledged once the value is assembled')
  let whole: Uint8Array | undefined
  receiver.assemble(clock, (bytes) => (whole = bytes))
  t.ok(whole !== undefined && Buffer.compare(whole, large) === 0)
  sender.handleAck(inputFragment, 1, receiver.takeFinalAckBytes())
  t.ok(isSent)
})

t.test('the sender respects its flow control window and interleaves the fragments of different values', async (t) => {
  const { sender, sent } = recordingSender()
  sender.add(inputFragment, 1, value(3_000_000), () => undefined)
  const atFirst = sent.length
  const waiting = sent.reduce((sum, { bytes }) => sum + bytes.length, 0)
  t.ok(waiting >= 256 << 10 && waiting < 320 << 10)
  sender.add(outputFragment, 2, value(3_000_000), () => undefined)
  t.equal(sent.length, atFirst, 'the window is full')
  sender.handleAck(inputFragment, 1, 200_000)
  const serials = sent.slice(atFirst).map(({ serial }) => serial)
  t.ok(serials.includes(1) && serials.includes(2))
  sender.handleAck(inputFragment, 1, 1e9)
  sender.handleAck(outputFragment, 99, 5)
  t.ok(sent.length < 70, 'a receiver that acknowledges more than was sent gains nothing')
})

/**
 * Sends a value over a simulated connection with the given round-trip time and bandwidth. Returns the peak number of
 * unacknowledged bytes.
 */
function mostUnacked(roundTripMs: number, bytesPerMs: number): number {
  let now = 0
  const { sender, sent } = recordingSender(() => now)
  const receiver = new FragmentReceiver()
  sender.add(inputFragment, 1, new Uint8Array(20_000_000), () => undefined)
  const acks: { at: number; bytes: number }[] = []
  let [unacked, most, arrivedAt, taken] = [0, 0, 0, 0]
  while (!receiver.isComplete) {
    for (; taken < sent.length; taken++) {
      const { offset, isLast, bytes } = sent[taken] as Sent
      unacked += bytes.length
      arrivedAt = Math.max(arrivedAt, now + roundTripMs / 2) + bytes.length / bytesPerMs
      receiver.append(offset, isLast, bytes)
      const acked = receiver.takeAckBytes()
      if (acked > 0) acks.push({ at: arrivedAt + roundTripMs / 2, bytes: acked })
    }
    most = Math.max(most, unacked)
    const ack = acks.shift()
    if (ack === undefined) break
    now = ack.at
    unacked -= ack.bytes
    sender.handleAck(inputFragment, 1, ack.bytes)
  }
  return most
}

t.test('the flow control window grows with the round-trip time, but not with queueing delay', async (t) => {
  const near = mostUnacked(0.1, 100_000)
  t.ok(near < 500_000, `nearby, ${near} bytes are in flight`)
  const far = mostUnacked(50, 100_000)
  t.ok(far >= 1 << 20, `far away, ${far} bytes are in flight`)
  const slow = mostUnacked(1, 1_000)
  t.ok(slow < 500_000, `over a slow connection, ${slow} bytes are in flight`)
})

t.test(
  'concurrent large transfers complete, even if they fill the window before any acknowledgment is due',
  async (t) => {
    const { sender, sent } = recordingSender()
    const large = new Uint8Array(300_000)
    let arrived = 0
    for (let serial = 1; serial <= 50; serial++) sender.add(inputFragment, serial, large, () => arrived++)
    const unacked = new Map<number, number>()
    let most = 0
    for (const [at, { serial, isLast, bytes }] of sent.entries()) {
      most = Math.max(most, sent.length - at)
      const count = (unacked.get(serial) ?? 0) + bytes.length
      const isAcked = isLast || count >= 96 << 10
      unacked.set(serial, isAcked ? 0 : count)
      if (isAcked) sender.handleAck(inputFragment, serial, count)
    }
    t.equal(arrived, 50)
    t.ok(most < 30, `${most} pieces of 48 KiB were in flight`)
  },
)

t.test('canceling a transfer frees its part of the flow control window for other transfers', async (t) => {
  const { sender, sent } = recordingSender()
  sender.add(inputFragment, 1, value(3_000_000), () => t.fail('was not sent'))
  sender.add(outputFragment, 2, value(100_000), () => undefined)
  sender.cancel(inputFragment, 1)
  t.equal(sent.at(-1)?.serial, 2)
  t.ok(sent.at(-1)?.isLast)
  const serialsOf = (kind: MessageKind): number[] => sender.inFlight(kind).map(({ serial }) => serial)
  sender.cancelAll(inputFragment)
  t.strictSame(serialsOf(outputFragment), [2])
  sender.cancelAll(outputFragment)
  t.strictSame(serialsOf(outputFragment), [])
})

t.test('the receiver rejects a fragment that is out of order or follows the last one', async (t) => {
  const receiver = new FragmentReceiver()
  t.ok(receiver.append(0, false, value(10)))
  t.notOk(receiver.append(11, false, value(10)))
  t.notOk(receiver.append(0, false, value(10)))
  t.ok(receiver.append(10, true, value(5)))
  t.notOk(receiver.append(15, false, value(5)))
})

/** Serves a stream in which every byte of a chunk is its index. Returns a function that reads and checks one. */
function serveChunks(crew: Crew) {
  crew.work(1).serve('chunks', async function* (sizes: number[]) {
    for (const [i, bytes] of sizes.entries()) yield Buffer.alloc(bytes, i)
  })
  return async (sizes: readonly number[]): Promise<boolean[]> => {
    const areIntact: boolean[] = []
    for await (const chunk of crew.work(0).stream<Buffer>('chunks', sizes)) {
      areIntact.push(chunk.equals(Buffer.alloc(sizes[areIntact.length] ?? 0, areIntact.length)))
    }
    return areIntact
  }
}

t.test('emit() of a large chunk resolves only once the caller has received it', async (t) => {
  const crew = await Crew.of(2, { latencyMs: [10, 10] })
  let received = 0
  const receivedAfterEmit: number[] = []
  crew.work(1).serve('chunks', async (_, call) => {
    for (let i = 0; i < 3; i++) {
      await call.emit(Buffer.alloc(65_536))
      receivedAfterEmit.push(received)
    }
  })
  await crew.sim.run(500)
  const read = async () => {
    for await (const _ of crew.work(0).stream('chunks')) received++
  }
  await crew.settles(read())
  t.strictSame(receivedAfterEmit, [1, 2, 3])
})

t.test('a handler stays within the flow control window of a reader that has paused', async (t) => {
  const crew = await Crew.of(2, { latencyMs: [10, 10] })
  const [caller, worker] = [crew.work(0), crew.work(1)]
  let produced = 0
  worker.serve('chunks', async function* (size: number) {
    for (produced = 1; ; produced++) yield Buffer.alloc(size)
  })
  await crew.sim.run(500)
  for (const [size, ahead] of [
    [65_536, 5],
    [1e6, 2],
  ]) {
    const chunks = caller.stream('chunks', size)[Symbol.asyncIterator]()
    for (let read = 0; read < 10; read++) await crew.settles(chunks.next())
    await crew.sim.run(2_000)
    t.ok(produced - 10 <= ahead, `${produced - 10} chunks of ${size} bytes ahead`)
    await crew.settles(chunks.return())
  }
})

t.test('chunks of mixed sizes arrive intact and in order if connections keep breaking', async (t) => {
  for (let seed = 1; seed <= 10; seed++) {
    const random = seededRandom(seed)
    const crew = await Crew.of(2, { seed })
    const { sim } = crew
    const read = serveChunks(crew)
    await sim.run(500)
    sim.network.throttle(1, { sendBytesPerSecond: 20e6 })
    const pickSizes = (): number[] =>
      Array.from({ length: 30 }, () => pick(random, [10, 65_536, 65_536, 65_536, 65_536, 100_000, 300_000]) ?? 0)
    const streams = crew.watch(Promise.all(Array.from({ length: 1 + (seed % 3) }, () => read(pickSizes()))))
    for (let resets = 0; resets < 8; resets++) {
      await sim.run(1 + random.below(60))
      sim.network.refuse(0, 1)
      sim.network.refuse(1, 0)
      sim.heal()
    }
    const results = (await crew.value(streams)).flat()
    t.strictSame([results.length, results.every(Boolean)], [30 * (1 + (seed % 3)), true], `seed ${seed}`)
    t.has(crew.work(1).stats, { inflight: 0, heldBytes: 0 })
  }
})
