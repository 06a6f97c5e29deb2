import { randomBytes } from 'node:crypto'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { stub } from 'sinon'
import t, { type Test } from 'tap'
import { StallDetector } from '../../../lib/common/time/stall-detector.js'
import { Keyring } from '../../../lib/net/auth/keyring.js'
import { SocketTransport } from '../../../lib/net/sockets.js'
import { InputLimit } from '../../../lib/net/tcp/input-limit.js'
import type { OpenOptions } from '../../../lib/net/transport.js'
import { message, RecordingTransport } from '../fixtures/recording-transport.js'

class FakeSocket {
  isPaused = false
  pause = () => (this.isPaused = true)
  resume = () => (this.isPaused = false)
  returned: Buffer[] = []
  unshift = (bytes: Buffer) => void this.returned.push(bytes)
}

/** Creates an `InputLimit` with a time budget of 5 ms, on a fake clock where each read takes 1 ms. */
function limited() {
  const time = { now: 0 }
  const limit = new InputLimit(5, () => time.now)
  const readUntilPaused = (socket: FakeSocket): number => {
    const before = time.now
    while (!socket.isPaused) limit.run(socket, Buffer.alloc(1), () => (time.now++, 0))
    return time.now - before
  }
  return { time, readUntilPaused }
}

t.test('connections share one time budget per event loop iteration, but each is read at least once', async (t) => {
  const { readUntilPaused } = limited()
  const sockets = [new FakeSocket(), new FakeSocket()]
  t.same(sockets.map(readUntilPaused), [5, 1])
  await nextTurn()
  t.same(sockets.map(readUntilPaused), [5, 1])
})

t.test('the time budget for input grows while other work makes event loop iterations slow', async (t) => {
  const { time, readUntilPaused } = limited()
  const socket = new FakeSocket()
  readUntilPaused(socket)
  const reads = []
  for (const otherWorkMs of [200, 200, 400, 0]) {
    time.now += otherWorkMs
    await nextTurn()
    reads.push(readUntilPaused(socket))
  }
  t.same(reads, [5, 50, 50, 5])
})

t.test('a read that exceeds the time budget returns its unprocessed bytes to the socket', async (t) => {
  let now = 0
  const [socket, bytes, handled] = [new FakeSocket(), randomBytes(64 << 10), [] as Buffer[]]
  new InputLimit(5, () => now).run(socket, bytes, (piece) => ((now = 3 * handled.push(piece)), 0))
  t.same([handled.length, Buffer.concat([...handled, ...socket.returned]).equals(bytes)], [2, true])
})

t.test('a socket stays paused for an extra event loop iteration after a read far exceeds the budget', async (t) => {
  let now = 0
  const socket = new FakeSocket()
  new InputLimit(5, () => now).run(socket, Buffer.alloc(64 << 10), () => ((now += 25), 0))
  await nextTurn()
  t.ok(socket.isPaused, 'at the end of that event loop iteration')
  await nextTurn()
  t.notOk(socket.isPaused, 'at the end of the next iteration')
})

t.test('compressed input is read in small pieces, and the time budget includes promise callbacks', async (t) => {
  let now = 0
  const [limit, socket] = [new InputLimit(5, () => now), new FakeSocket()]
  function expand(piece: Buffer): number {
    void Promise.resolve().then(() => (now += 3))
    return 7 * piece.length
  }
  const pauses: boolean[] = []
  for (let i = 0; i < 2; i++) {
    limit.run(socket, Buffer.alloc(64 << 10), expand, 8)
    pauses.push(socket.isPaused)
    await Promise.resolve()
    pauses.push(socket.isPaused)
  }
  t.same(pauses, [true, false, true, true])
  t.same(
    socket.returned.map(({ length }) => length),
    [62 << 10, 62 << 10],
  )
  await nextTurn()
  t.notOk(socket.isPaused)
})

t.test('at least 16 KiB of uncompressed input is processed per read, even on a compressed connection', async (t) => {
  let now = 0
  const socket = new FakeSocket()
  new InputLimit(5, () => now).run(socket, Buffer.alloc(64 << 10), () => ((now += 10), 0), 8)
  t.equal(socket.returned[0]?.length, 48 << 10)
})

const texts = Array.from({ length: 1_000 }, (_, i) => `${i}`.padEnd(100))

/**
 * Sends 1,000 frames of 1 KiB to a receiver whose input time budget is 0, and then closes the sender. Returns the
 * maximum number of frames handled in one event loop iteration.
 */
async function flood(t: Test, options: () => Partial<OpenOptions>, hasStalled = false) {
  const open = () => new RecordingTransport(new SocketTransport({ inputBudgetMs: 0 })).open(options())
  const [a, b] = await Promise.all([open(), open()])
  t.teardown(() => b.transport.close(0))
  a.transport.sendFrame(b.name, message('first'))
  await b.until('frame')
  // Freeze the clock, so that machine load can't affect the result.
  const at = performance.now() + (hasStalled ? 2_000 : 0)
  const now = stub(performance, 'now').returns(at)
  const recovery = stub(StallDetector.prototype, 'recovery').returns(hasStalled ? Promise.resolve() : undefined)
  t.teardown(() => [now, recovery].forEach((each) => each.restore()))
  let frames = 0
  let most = 0
  b.onFrame = () => {
    if (frames++ === 0) setImmediate(() => (frames = 0))
    most = Math.max(most, frames)
  }
  for (const text of texts) a.transport.sendFrame(b.name, message(text.padEnd(1_024)))
  await a.transport.close(30_000)
  await b.until('linkDown')
  t.same(b.texts().slice(1), texts, 'all frames arrive in order, before the end')
  return most
}

for (const [name, options] of Object.entries({
  TCP: () => ({}),
  TLS: () => ({ security: new Keyring(['a key that nobody knows'], 'test') }),
})) {
  t.test(`a burst of frames over ${name} is processed across many event loop iterations`, async (t) => {
    t.ok((await flood(t, options)) <= 200)
  })
}

t.test('after a stall, existing connections are read without the input limit', async (t) => {
  const run = stub(InputLimit.prototype, 'run').callThrough()
  t.teardown(() => run.restore())
  await flood(t, () => ({}), true)
  t.equal(run.callCount, 0)
})
