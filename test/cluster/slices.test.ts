/**
 * Tests that large amounts of state are processed in small batches (slices), so that they don't block the event loop.
 * One protocol tick represents one event loop iteration.
 */
import { spy } from 'sinon'
import t, { type Test } from 'tap'
import { Gossip } from '../../lib/gossip/gossip.js'
import { TableReplication } from '../../lib/gossip/tables/replication.js'
import { LocalKeyLog } from '../../lib/gossip/state/local-key-log.js'
import { Expiry } from '../../lib/gossip/state/expiry.js'
import type { Telepathine, TelepathineOptions } from '../../lib/index.js'
import { SharedRegistry } from '../../lib/maps/shared.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { Simulation } from '../../simulation/index.js'
import { overrideChecks } from '../fixtures/checks.js'

const sliceSteps = 5
const keys = Array.from({ length: 100 }, (_, i) => `key ${i}`)

async function cluster(t: Test, options: TelepathineOptions = {}) {
  overrideChecks(t, true, { sliceSteps })
  const sim = new Simulation({ peers: 3, options })
  await sim.run(1_000)
  const [reader, writer, third] = sim.peers as [Telepathine, Telepathine, Telepathine]
  return { sim, reader, writer, third }
}

/**
 * Samples `read` after each of the peer's protocol ticks. Returns a function that reports the largest change between
 * two consecutive samples.
 */
function largestChange(t: Test, peer: Telepathine, read: () => number): () => number {
  const tick = Reflect.get(Gossip.prototype, 'tick')
  let [last, largest] = [read(), 0]
  const look = (): number => {
    largest = Math.max(largest, Math.abs(read() - last))
    last = read()
    return largest
  }
  Gossip.prototype.tick = function (now) {
    tick.call(this, now)
    if (this.view.name === peer.name) look()
  }
  t.teardown(() => void (Gossip.prototype.tick = tick))
  return look
}

t.test("a restarted peer's old keys vanish immediately, and delete events follow in batches", async (t) => {
  const { sim, reader, writer } = await cluster(t)
  for (const key of keys) writer.set(key, 'old')
  await sim.run(1_000)
  const [seen, read] = [[] as string[], new Set<unknown>()]
  reader.on('delete', (peer, key) => {
    seen.push(key)
    read.add(reader.getRemote(peer, 'key 99'))
  })
  reader.on('peer:start', () => seen.push('start')).on('set', (_peer, key) => seen.push(`set ${key}`))
  const largest = largestChange(t, reader, () => seen.length)
  sim.crash(1)
  sim.restart(1).set('key 0', 'new')
  await sim.run(3_000)
  t.strictSame(seen, [...keys, 'start', 'set key 0'])
  t.strictSame([...read], [undefined])
  t.ok(largest() <= 2 * sliceSteps, `${largest()} notices in one iteration`)
})

t.test("the peer:forgotten event fires only after the delete events for all of that peer's keys", async (t) => {
  const { sim, reader, writer } = await cluster(t, { forgetAfterMS: 5_000 })
  for (const key of keys) writer.set(key, 1, sim.now() + 7_000)
  await sim.run(500)
  const seen: string[] = []
  reader.on('delete', (_peer, key) => seen.push(key)).on('key:expired', () => seen.push('expired'))
  reader.on('peer:forgotten', () => seen.push('forgotten'))
  const largest = largestChange(t, reader, () => seen.length)
  sim.crash(1, { silent: false })
  await sim.run(10_000)
  t.strictSame(seen, [...keys, 'forgotten'])
  t.ok(largest() <= 2 * sliceSteps, `${largest()} notices in one iteration`)
})

t.test('keys and map entries that expire together vanish immediately, and their events fire in batches', async (t) => {
  const { sim, reader, writer } = await cluster(t)
  const expiresAt = sim.now() + 5_000
  for (const key of keys) {
    writer.set(key, 1, expiresAt)
    writer.map('m').set(key, 1, expiresAt)
  }
  await sim.run(3_000)
  const map = reader.map('m')
  const read: unknown[] = []
  reader.on('key:expired', () => read.push(reader.getRemote(writer.name, 'key 99')))
  map.on('change', () => read.push(map.get('key 99')))
  const largest = largestChange(t, reader, () => read.length)
  await sim.run(3_000)
  t.strictSame([read.length, [...new Set(read)], map.size], [200, [undefined], 0])
  t.ok(largest() <= sliceSteps, `${largest()} notices in one iteration`)
})

t.test('a peer advertises no checksum for its shared maps while many entries are being expired', async (t) => {
  const { sim, reader, writer } = await cluster(t)
  writer.map('m').set('lasting', 1)
  for (const key of keys) writer.map('m').set(key, 1, sim.now() + 5_000)
  await sim.run(3_000)
  const tick = Reflect.get(TableReplication.prototype, 'tick')
  const sums = new Set<number | undefined>()
  TableReplication.prototype.tick = function (now) {
    tick.call(this, now)
    sums.add(this.checksum)
  }
  t.teardown(() => void (TableReplication.prototype.tick = tick))
  await sim.run(3_000)
  t.strictSame([sums.size, sums.has(undefined), reader.map('m').size], [3, true, 1], 'before, none, and after')
})

t.test('a peer that resyncs after a long partition removes the deleted keys in batches', async (t) => {
  const { sim, reader, writer } = await cluster(t)
  for (const key of keys) writer.set(key, 1)
  await sim.run(1_000)
  sim.partition([0], [1, 2])
  await sim.run(5_000)
  for (const key of keys.slice(1)) writer.delete(key)
  await sim.run(62_000)
  const deleted: string[] = []
  reader.on('delete', (_peer, key) => deleted.push(key))
  const largest = largestChange(t, reader, () => reader.getRemoteKeys(writer.name).length)
  sim.heal()
  await sim.run(10_000)
  t.strictSame([deleted, reader.getRemoteKeys(writer.name)], [keys.slice(1), ['key 0']])
  t.ok(largest() <= 4 * sliceSteps, `${largest()} keys in one iteration`)
})

t.test("a map's tombstones are removed in batches", async (t) => {
  const { sim, reader, writer } = await cluster(t)
  for (const key of keys) writer.map('m', { deletionMS: 10_000 }).delete(key)
  await sim.run(5_000)
  const bytes = (): number => (getPeerPort(reader).getInstance(SharedRegistry) as SharedRegistry).stats.deletionBytes
  const allBytes = bytes()
  const largest = largestChange(t, reader, bytes)
  await sim.run(20_000)
  t.equal(bytes(), 0)
  t.ok(largest() > 0 && largest() <= allBytes / 10, `${largest()} of ${allBytes} bytes in one iteration`)
})

t.test('a peer sends a large map in batches, even while shutting down', async (t) => {
  const { sim, reader, writer, third } = await cluster(t)
  await third.stop()
  sim.partition([0], [1])
  for (const key of keys) writer.map('m').set(key, 'x'.repeat(5_000))
  await sim.run(15_000)
  const { gossip } = (getPeerPort(writer).getInstance(SharedRegistry) as SharedRegistry).tables.peer
  const largest = largestChange(t, writer, () => gossip.view.stats.sent.repair.bytes)
  sim.heal()
  while (!reader.map('m').has('key 0')) await sim.run(1)
  await writer.stop({ timeoutMS: 5_000 })
  t.equal(reader.map('m').size, 100)
  t.ok(largest() < 70_000, `${largest()} bytes in one iteration`)
})

t.test("a restarted peer's presence entries vanish immediately, with leave events before new joins", async (t) => {
  const { sim, reader, writer } = await cluster(t)
  for (const key of keys) writer.presence('p').track(key)
  await sim.run(1_000)
  const presence = reader.presence('p')
  const [seen, read, held] = [[] as string[], new Set<number>(), new Set<number>()]
  presence.on('join', (name) => seen.push(`join ${name}`))
  presence.on('leave', (name) => {
    seen.push(name)
    read.add(presence.get('key 99').length).add(Number(presence.list().has('key 99')))
    held.add(presence.storedSize)
  })
  sim.crash(1)
  sim.restart(1).presence('p').track('key 0')
  await sim.run(3_000)
  t.strictSame([seen, [...read], [...presence.list().keys()]], [[...keys, 'join key 0'], [0], ['key 0']])
  t.ok(held.size >= 5, `${held.size} slices`)
})

t.test('tombstones that exceed their memory budget are garbage-collected in batches', async (t) => {
  const { sim, reader, writer } = await cluster(t, { maxStateBytes: 65_536 })
  const collected = (): number => getPeerPort(reader).state.getPeerDetails(writer.name)?.gcVersion ?? 0
  const largest = largestChange(t, reader, collected)
  for (let i = 0; i < 350; i++) {
    writer.set(String(i).padEnd(150), 1)
    writer.delete(String(i).padEnd(150))
    await sim.run(1)
  }
  // Each key uses two versions: one to set it and one to delete it.
  t.ok(collected() > 120 && largest() < 60, `${largest()} of ${collected()} versions in one iteration`)
})

t.test('expired entries stop counting toward size limits even before they are removed', async (t) => {
  const { sim, writer } = await cluster(t, { maxStateBytes: 65_536, maxSharedBytes: 65_536 })
  const fill = (prefix: string, expiresAt?: number): void => {
    for (const to of [writer, writer.map('m')]) for (const key of keys) to.set(prefix + key, 'x'.repeat(400), expiresAt)
  }
  fill('old', sim.now() + 1_000)
  t.throws(() => writer.set('large', 'x'.repeat(20_000)), { code: 'ERR_TOO_LARGE' })
  writer.once('key:expired', () => fill('new'))
  await sim.run(2_000)
  t.strictSame([writer.keys().length, writer.map('m').size], [100, 100])
})

/**
 * Returns a function that reports the maximum number of calls to `method` in one of the peer's event loop iterations.
 */
function mostCalls(t: Test, peer: Telepathine, method: { readonly callCount: number; restore(): void }): () => number {
  const { clock } = getPeerPort(peer)
  const soon = clock.soon.bind(clock)
  let [last, most] = [method.callCount, 0]
  const look = (): number => {
    most = Math.max(most, method.callCount - last)
    last = method.callCount
    return most
  }
  clock.soon = (run) =>
    soon(() => {
      look()
      run()
    })
  t.teardown(() => method.restore())
  return look
}

t.test("start() rebuilds the peer's log in batches, without losing keys or events published meanwhile", async (t) => {
  const { sim, reader, writer } = await cluster(t)
  for (const key of keys) writer.set(key, 'old')
  void writer.stop()
  await sim.run(3_000)
  const most = mostCalls(t, writer, spy(LocalKeyLog.prototype as unknown as { store(): unknown }, 'store'))
  const heard: unknown[] = []
  reader.hear('early', (data) => heard.push(data))
  writer.start()
  getPeerPort(writer).clock.soon(() => getPeerPort(writer).clock.soon(() => writer.say('early', 1)))
  await sim.run(3_000)
  t.ok(most() > 0 && most() <= 2 * sliceSteps, `${most()} keys in one iteration`)
  t.strictSame([keys.filter((key) => reader.getRemote(writer.name, key) !== 'old'), heard.length], [[], 1])
})

t.test('stop() frees the keys of other peers in batches', async (t) => {
  const { sim, reader, writer } = await cluster(t)
  for (const key of keys) writer.set(key, 1, sim.now() + 60_000)
  await sim.run(1_000)
  const cancel = spy(Expiry.prototype, 'cancel')
  const most = mostCalls(t, reader, cancel)
  const stopped = reader.stop()
  await sim.run(1_000)
  await stopped
  t.ok(cancel.callCount >= keys.length && most() <= 3 * sliceSteps, `${most()} of ${cancel.callCount} in one iteration`)
})

t.test('an event that is still queued behind key deletions at stop() is delivered once after start()', async (t) => {
  const { sim, reader, writer } = await cluster(t)
  const many = Array.from({ length: 1_000 }, (_, i) => `key ${i}`)
  for (const key of many) writer.set(key, 1)
  await sim.run(1_000)
  let heard = 0
  reader.hear('early', () => heard++)
  reader.once('delete', () => void reader.stop({ timeoutMS: 0 }).catch(() => undefined))
  sim.crash(1)
  sim.restart(1).say('early', 1, 60_000)
  await sim.run(3_000)
  t.equal(heard, 0)
  reader.start()
  await sim.run(3_000)
  t.equal(heard, 1)
})

t.test('key expiry pauses at stop() and resumes after start(), so that listeners can still write', async (t) => {
  const { sim, reader, writer } = await cluster(t)
  const map = writer.map('m')
  for (const to of [writer, map]) for (const key of keys) to.set(key, 1, sim.now() + 2_000)
  map.set('lasting', 1)
  const [expired, errors, timeouts] = [[] as string[], [] as unknown[], [] as unknown[]]
  writer.on('error', (error) => errors.push(error)).on('key:expired', (_peer, key) => expired.push(key))
  map.on('change', (_key, value) => value === undefined && writer.counter('expired').add())
  writer.once('key:expired', () =>
    getPeerPort(writer).clock.soon(() => void writer.stop({ timeoutMS: 1_000 }).catch((error) => timeouts.push(error))),
  )
  await sim.run(5_000)
  t.ok(expired.length < keys.length, 'the shutdown happened partway through')
  writer.start()
  await sim.run(3_000)
  t.strictSame([errors.length, timeouts, expired.toSorted()], [0, [], keys.toSorted()])
  t.strictSame([reader.counter('expired').value, map.size, [...reader.map('m').keys()]], [100, 1, ['lasting']])
})

t.test('if a key:expired listener calls stop(), the remaining expiry events fire after a restart', async (t) => {
  const { sim, writer } = await cluster(t)
  for (const key of keys) writer.set(key, 1, sim.now() + 2_000)
  const expired: string[] = []
  writer.on('key:expired', (_peer, key) => {
    if (![2, 97].includes(expired.push(key))) return
    void writer.stop()
  })
  for (const count of [2, 97, 100]) {
    await sim.run(3_000)
    t.equal(expired.length, count)
    if (count < 100) writer.start()
  }
  t.strictSame(expired.toSorted(), keys.toSorted())
})
