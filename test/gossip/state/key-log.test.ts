import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { runToCompletion } from '../../../lib/common/pure/slices.js'
import { Malformed, Reader, Writer } from '../../../lib/gossip/wire/bytes.js'
import { defaultConfig, entryOverheadBytes } from '../../../lib/gossip/config.js'
import { Kind, omittedSetKind } from '../../../lib/gossip/state/entry.js'
import { Expiry } from '../../../lib/gossip/state/expiry.js'
import { sizeOfKeyValue } from '../../../lib/gossip/state/keyed-entries.js'
import type { KeyLogLimits } from '../../../lib/gossip/state/key-log.js'
import { LocalKeyLog } from '../../../lib/gossip/state/local-key-log.js'
import { needsResync } from '../../../lib/gossip/state/resync.js'
import { skipRecords } from '../../../lib/gossip/wire/records.js'
import { viewValue } from '../../../lib/gossip/state/value-heap.js'
import { assertProperty } from '../../fixtures/holds.js'
import { bytesOf, textOf, Witness, type Told } from '../fixtures/members.js'
import { KeyIndex } from '../../../lib/gossip/state/key-index.js'
import { World } from '../../fixtures/world.js'
import { long } from '../../fixtures/long.js'

const graceMs = 1_000
const start = 1_600

/** A log with its limits, expiry queue and listener. */
class Held {
  readonly expiry = new Expiry()
  readonly witness = new Witness()
  readonly limits: KeyLogLimits
  readonly space: LocalKeyLog

  constructor(limits: Partial<KeyLogLimits> = {}) {
    this.limits = { ...defaultConfig, tombstoneGraceMs: graceMs, ...limits }
    this.space = new LocalKeyLog('10.0.0.1:9000', this.limits, this.expiry, this.witness)
  }

  set(key: string, value: string, deadline = Infinity): void {
    this.space.write(Kind.set, key, bytesOf(value), deadline, start)
  }

  delete(key: string, now = start): void {
    this.space.write(Kind.tombstone, key, bytesOf(''), now + graceMs, now)
  }

  say(event: string, value: string, deadline = Infinity): void {
    this.space.write(Kind.event, event, bytesOf(value), deadline, start)
  }

  expire(now: number): void {
    this.expiry.run(now)
  }

  /** Returns and clears the listener calls recorded so far. */
  reported(): Told[] {
    return this.witness.reported.splice(0)
  }

  state(now = start): Record<string, string> {
    return Object.fromEntries(
      this.space
        .keys(now)
        .sort()
        .map((key) => [key, this.value(key, now) as string]),
    )
  }

  value(key: string, now = start): string | undefined {
    const entry = this.space.get(key, now)
    return entry && textOf(viewValue(entry))
  }

  /** Applies one delta from another replica. Returns false if that replica had nothing to send. */
  follow(other: Held, now = start, budgetBytes = 1e6): boolean {
    const { space } = this
    if (space.maxVersion >= other.space.maxVersion) return false
    if (needsResync(other.space, space.maxVersion, space.gcVersion)) space.resync(other.space.gcVersion)
    const from = space.maxVersion
    const writer = new Writer()
    const to = other.space.writeRecords(writer, from, budgetBytes, true, now)
    space.readRecords(new Reader(writer.take()), from, now)
    const latest = other.space.maxVersion
    space.finishDelta(to, latest, to === latest ? other.space.eventSequence : undefined)
    assert.ok(space.maxVersion > from, 'every delta advances the copy')
    return true
  }
}

const kinds = (reported: readonly Told[]): string[] => reported.map((one) => one.kind)

t.test('each entry gets the next version, and the latest entry for a key wins', async (t) => {
  const owner = new Held()
  owner.set('a', '1')
  owner.set('b', '2')
  owner.set('a', '3')
  t.equal(owner.space.maxVersion, 3)
  t.same(owner.state(), { a: '3', b: '2' })
  owner.delete('b')
  t.same(owner.state(), { a: '3' })
  t.equal(owner.space.maxVersion, 4)
  t.same(owner.reported(), [], 'the owner gets no notices of its own changes')
})

t.test('keys() excludes the metadata entry', async (t) => {
  const owner = new Held()
  owner.set('', 'metadata')
  t.same(owner.space.keys(start), [])
})

t.test('a key is readable until its deadline, expires once, and leaves a tombstone for the grace period', async (t) => {
  const owner = new Held()
  owner.set('a', '1', start + 160)
  t.equal(owner.value('a', start + 159), '1')
  t.equal(owner.value('a', start + 160), undefined)
  owner.expire(start + 160)
  t.same(owner.reported(), [{ kind: 'expired', key: 'a' }])
  t.equal(owner.space.gcVersion, 0)
  t.equal(owner.space.keyed.stateBytes, entryOverheadBytes + 1)
  owner.expire(start + 160 + graceMs + 16)
  t.equal(owner.space.gcVersion, 1)
  t.equal(owner.space.keyed.stateBytes, 0)
  t.same(owner.reported(), [])
})

t.test('setting a key after its deadline reports the old value as expired first', async (t) => {
  const owner = new Held()
  owner.set('a', '1', start - 1)
  owner.set('a', '2')
  t.same(owner.reported(), [{ kind: 'expired', key: 'a' }])
  t.same(owner.state(), { a: '2' })
})

t.test('a replica that receives an entry later does not extend its TTL', async (t) => {
  const [owner, other] = [new Held(), new Held()]
  owner.set('a', '1', start + 100)
  other.follow(owner, start + 40)
  t.equal(other.space.get('a', start + 40)?.deadline, start + 100)
  t.equal(other.value('a', start + 99), '1')
})

t.test('applying a delta notifies the listener of changed keys, deletions of existing keys, and events', async (t) => {
  const [owner, other] = [new Held(), new Held()]
  owner.set('a', '1')
  owner.say('hello', 'x')
  other.follow(owner)
  t.same(other.reported(), [
    { kind: 'changed', key: 'a', value: '1', version: 1 },
    { kind: 'event', key: 'hello', value: 'x', sequence: 1 },
  ])
  owner.delete('a')
  owner.delete('never')
  other.follow(owner)
  t.same(other.reported(), [{ kind: 'removed', key: 'a' }])
})

t.test('applying a delta that overlaps known entries notifies the listener of only the new ones', async (t) => {
  const [owner, other] = [new Held(), new Held()]
  owner.set('a', '1')
  owner.say('hello', 'x')
  other.follow(owner)
  owner.set('b', '2')
  other.reported()
  const writer = new Writer()
  owner.space.writeRecords(writer, 0, 1e6, false, start)
  other.space.readRecords(new Reader(writer.take()), 0, start)
  t.same(other.reported(), [{ kind: 'changed', key: 'b', value: '2', version: 3 }])
})

t.test('writeRecords() stays within the byte budget, and writes nothing past the version it returns', async () => {
  const word = fc.record({
    kind: fc.constantFrom(Kind.set, Kind.tombstone, Kind.event),
    key: fc.nat(6),
    size: fc.nat(300),
  })
  const before = fc.nat(20)
  assertProperty(
    fc.property(fc.array(word, { maxLength: 40 }), fc.nat(40), fc.nat(900), before, (words, from, budget, before) => {
      const owner = new Held()
      for (const { kind, key, size } of words)
        owner.space.write(kind, `k${key}`, new Uint8Array(kind === Kind.tombstone ? 0 : size), start + graceMs, start)
      const { maxVersion } = owner.space
      if (from > maxVersion) return
      const writer = new Writer()
      for (let i = 0; i < before; i++) writer.u8(0)
      const to = owner.space.writeRecords(writer, from, before + 1 + budget, false, start)
      assert.ok(writer.length <= before + 1 + budget, `${writer.length} bytes for ${before} + 1 + ${budget}`)
      assert.ok(to >= from && to <= maxVersion)
      const other = new Held()
      other.space.finishDelta(from, from, 0)
      const reader = new Reader(writer.take(), before)
      other.space.readRecords(reader, from, start)
      assert.equal(reader.left, 0)
      other.space.finishDelta(to, to, undefined)
      assert.equal(other.space.maxVersion, to, 'no record is beyond the version reached')
    }),
    500,
  )
})

t.test('with atLeastOne, writeRecords() writes one record even if it exceeds the byte budget', async (t) => {
  const owner = new Held()
  owner.set('a', 'x'.repeat(500))
  owner.set('b', 'y')
  t.equal(owner.space.writeRecords(new Writer(), 0, 100, false, start), 0)
  t.equal(owner.space.writeRecords(new Writer(), 0, 100, true, start), 1)
})

t.test('deltas of any size transfer the whole log in order', async () => {
  const word = fc.record({
    kind: fc.constantFrom(Kind.set, Kind.tombstone, Kind.event),
    key: fc.nat(6),
    size: fc.nat(100),
  })
  assertProperty(
    fc.property(fc.array(word, { maxLength: 40 }), fc.integer({ min: 1, max: 500 }), (words, budget) => {
      const [owner, other] = [new Held(), new Held()]
      for (const { kind, key, size } of words)
        owner.space.write(kind, `k${key}`, new Uint8Array(kind === Kind.tombstone ? 0 : size), start + graceMs, start)
      while (other.follow(owner, start, budget)) assert.ok(other.space.maxVersion > 0)
      assert.deepEqual(other.state(), owner.state())
      assert.equal(other.space.maxVersion, owner.space.maxVersion)
      assert.equal(other.space.keyed.stateBytes, owner.space.keyed.stateBytes)
      assert.equal(other.space.eventBytes, owner.space.eventBytes)
      const sequences = other.reported().flatMap((one) => (one.kind === 'event' ? one.sequence : []))
      assert.deepEqual(
        sequences,
        sequences.map((_, i) => i + 1),
      )
    }),
  )
})

t.test('events beyond maxEventBytes are dropped oldest first, and lagging replicas report a miss', async (t) => {
  const cost = sizeOfKeyValue('e', bytesOf('1'))
  const [owner, other, newcomer] = [new Held({ maxEventBytes: cost * 3 }), new Held(), new Held()]
  owner.say('e', '1')
  other.follow(owner)
  other.reported()
  for (let i = 2; i <= 9; i++) owner.say('e', String(i))
  t.equal(owner.space.eventBytes, cost * 3)
  other.follow(owner)
  t.same(kinds(other.reported()), ['missed', 'event', 'event', 'event'])
  newcomer.follow(owner)
  t.same(kinds(newcomer.reported()), ['event', 'event', 'event'], 'earlier events are not missed')
})

t.test('a replica enforces its own maxEventBytes', async () => {
  assertProperty(
    fc.property(fc.array(fc.nat(200), { maxLength: 60 }), (sizes) => {
      const [owner, other] = [new Held(), new Held({ maxEventBytes: 1_000 })]
      for (const size of sizes) {
        owner.say('e', 'x'.repeat(size))
        other.follow(owner)
        assert.ok(other.space.eventBytes <= 1_000)
      }
      assert.equal(other.reported().filter((one) => one.kind === 'event').length, sizes.length)
    }),
  )
})

t.test('expired events free their bytes, and peers that never received them report them as missed', async (t) => {
  const [owner, other] = [new Held(), new Held()]
  owner.set('', 'metadata')
  other.follow(owner)
  owner.say('e', '1', start + 16)
  owner.say('e', '2')
  owner.expire(start + 32)
  t.equal(owner.space.eventBytes, sizeOfKeyValue('e', bytesOf('2')))
  other.follow(owner, start + 32)
  t.same(other.reported().slice(1), [
    { kind: 'missed', count: 1 },
    { kind: 'event', key: 'e', value: '2', sequence: 2 },
  ])
})

t.test('an event that has already expired on arrival is reported as missed', async (t) => {
  const [owner, other] = [new Held(), new Held()]
  owner.set('', 'metadata')
  other.follow(owner)
  owner.say('e', '1', start + 8)
  owner.say('e', '2')
  other.follow(owner, start + 8)
  t.same(other.reported().slice(1), [
    { kind: 'missed', count: 1 },
    { kind: 'event', key: 'e', value: '2', sequence: 2 },
  ])
})

t.test('an event that expired before a replica first copied the log is not reported as missed', async (t) => {
  const [owner, other] = [new Held(), new Held()]
  owner.say('e', '1', start + 8)
  other.follow(owner, start + 8)
  t.same(other.reported(), [])
})

t.test("a new incarnation's log renumbers the keys, and drops tombstones and events", async (t) => {
  const owner = new Held()
  owner.set('', 'old')
  owner.set('a', '1')
  owner.set('b', '2')
  owner.set('c', '3', start + 5_000)
  owner.delete('b')
  owner.say('e', 'x')
  runToCompletion(owner.space.restart({ metadata: bytesOf('new'), capabilities: undefined }, undefined, start))
  t.same(owner.state(), { a: '1', c: '3' })
  t.equal(owner.space.maxVersion, 3)
  t.equal(owner.space.eventSequence, 0)
  t.equal(owner.space.eventBytes, 0)
  t.equal(owner.space.get('c', start)?.deadline, start + 5_000)
  const other = new Held()
  other.follow(owner)
  t.same(kinds(other.reported()), ['aboutPeer', 'changed', 'changed'])
})

t.test('keys stay readable and writable, in write order, while an incremental log restart is running', async (t) => {
  for (let steps = 0; steps <= 6; steps++) {
    const [owner, other] = [new Held(), new Held()]
    for (const key of 'abcd') owner.set(key, 'old')
    const restart = owner.space.restart({ metadata: bytesOf('new'), capabilities: undefined }, undefined, start)
    for (let i = 0; i < steps; i++) restart.next()
    t.same(owner.space.keys(start), ['a', 'b', 'c', 'd'])
    owner.set('e', 'new')
    owner.delete('c')
    restart.next()
    owner.set('a', 'new')
    runToCompletion(restart)
    other.follow(owner)
    t.same(
      other.reported().flatMap((one) => (one.kind === 'changed' ? [one.key] : [])),
      ['b', 'd', 'e', 'a'],
    )
    t.same(other.state(), { a: 'new', b: 'old', d: 'old', e: 'new' })
  }
})

t.test('overlapping log restarts keep the unexpired keys, and report an expired key once', async (t) => {
  const owner = new Held()
  for (const key of 'abc') owner.set(key, 'old', key === 'a' ? start + 100 : Infinity)
  const restart = () => owner.space.restart({ metadata: bytesOf(''), capabilities: undefined }, undefined, start + 200)
  const first = restart()
  first.next()
  runToCompletion(restart())
  runToCompletion(first)
  owner.expire(start + 200)
  t.same([owner.state(), owner.space.maxVersion], [{ b: 'old', c: 'old' }, 4])
  t.same(owner.reported(), [{ kind: 'expired', key: 'a' }])
})

t.test('a new incarnation can keep events along with their sequence numbers', async (t) => {
  const [owner, other] = [new Held(), new Held()]
  owner.set('a', '1')
  owner.say('e', 'x')
  owner.say('e', 'y')
  runToCompletion(owner.space.restart({ metadata: bytesOf('new'), capabilities: undefined }, Uint8Array.of(1), start))
  t.equal(owner.space.eventSequence, 2)
  other.follow(owner)
  t.same(
    other.reported().flatMap((one) => (one.kind === 'event' ? [[one.value, one.sequence]] : [])),
    [
      ['x', 1],
      ['y', 2],
    ],
  )
})

t.test('a cleared log has nothing left to expire', async (t) => {
  const owner = new Held()
  owner.set('a', '1', start + 100)
  owner.say('e', 'x', start + 100)
  owner.space.clear()
  owner.expire(start + 1_000)
  t.same(owner.reported(), [])
  t.same([owner.space.keyed.stateBytes, owner.space.eventBytes], [0, 0])
})

t.test('a resync (copying a log again after missing garbage-collected deletions)', async (t) => {
  /** Returns an owner that has garbage-collected the tombstone of `gone`, and a replica that missed the deletion. */
  const behind = (): [Held, Held] => {
    const [owner, other] = [new Held(), new Held()]
    owner.set('same', '1')
    owner.set('gone', '2')
    owner.set('newer', '3')
    other.follow(owner)
    other.reported()
    owner.delete('gone')
    owner.set('newer', '4')
    owner.expire(start + graceMs + 16)
    return [owner, other]
  }

  t.test('is needed only by replicas that may have missed a deletion', async (t) => {
    const [owner, other] = behind()
    t.equal(needsResync(owner.space, other.space.maxVersion, other.space.gcVersion), true)
    t.equal(needsResync(owner.space, 4, 0), false)
    t.equal(needsResync(owner.space, 0, 4), false, 'it has already started')
  })

  t.test('notifies the listener of only the keys that changed or were deleted', async (t) => {
    const [owner, other] = behind()
    other.follow(owner)
    t.same(
      other.reported().sort((a, b) => a.kind.localeCompare(b.kind)),
      [
        { kind: 'changed', key: 'newer', value: '4', version: 5 },
        { kind: 'removed', key: 'gone' },
      ],
    )
    t.same(other.state(), owner.state())
    t.equal(other.space.gcVersion, 4)
  })

  t.test('keeps all old entries readable until the log is complete', async (t) => {
    const [owner, other] = behind()
    other.follow(owner, start, 1)
    t.equal(other.space.maxVersion, 4)
    t.same(other.state(), { same: '1', gone: '2', newer: '3' })
    t.same(other.reported(), [])
    other.follow(owner)
    t.same(other.state(), { same: '1', newer: '4' })
  })

  t.test('can be interrupted by another resync', async (t) => {
    const [owner, other] = behind()
    other.follow(owner, start, 1)
    owner.delete('same', start + 2_000)
    owner.set('late', '5')
    owner.expire(start + 4_000)
    while (other.follow(owner, start + 4_000, 1));
    t.same(other.state(), { newer: '4', late: '5' })
    const removed = other.reported().flatMap((one) => (one.kind === 'removed' ? one.key : []))
    t.same(removed.sort(), ['gone', 'same'])
    t.equal(other.space.keyed.stateBytes, owner.space.keyed.stateBytes)
  })

  t.test('skips outdated entries from a sender that lags behind', async (t) => {
    const [owner, relay, other] = [new Held(), new Held(), new Held()]
    owner.set('old', '1')
    owner.set('same', '2')
    owner.set('gone', '3')
    owner.delete('gone')
    relay.follow(owner)
    owner.set('old', '5')
    other.follow(owner, start, 1)
    t.equal(other.space.maxVersion, 3, 'beyond the first entry, which was replaced')
    relay.expire(start + graceMs + 16)
    t.equal(relay.state()['old'], '1')
    other.reported()
    other.follow(relay)
    t.same(other.space.gcVersion, 4, 'a resync')
    t.same(other.reported(), [])
    t.same(other.state(), { same: '2' })
    other.follow(owner)
    t.same(other.reported(), [{ kind: 'changed', key: 'old', value: '5', version: 5 }])
    t.same(other.state(), owner.state())
  })

  t.test('does not treat an overwritten key as deleted if the sender lacks the new value', async (t) => {
    const [owner, relay, other] = [new Held(), new Held(), new Held()]
    owner.set('replaced', '1')
    owner.set('gone', '2')
    other.follow(owner)
    owner.delete('gone')
    owner.set('more', '4')
    owner.set('and more', '5')
    relay.follow(owner)
    owner.set('replaced', '6')
    for (const held of [owner, relay]) held.expire(start + graceMs + 16)
    other.reported()
    other.follow(owner, start, 1)
    t.equal(other.space.gcVersion, 3, 'a resync')
    other.follow(relay)
    t.equal(other.space.maxVersion, relay.space.maxVersion)
    t.same(kinds(other.reported()), ['changed', 'changed'])
    t.same(other.state(), { replaced: '1', gone: '2', more: '4', 'and more': '5' })
    other.follow(owner)
    t.same(other.reported(), [
      { kind: 'changed', key: 'replaced', value: '6', version: 6 },
      { kind: 'removed', key: 'gone' },
    ])
    t.same(other.state(), owner.state())
  })

  t.test('keeps memory use bounded, however often the resync restarts', async (t) => {
    const maxStateBytes = 2_000
    const [owner, other] = [new Held(), new Held({ maxStateBytes })]
    for (let i = 0; i < 300; i++) owner.set(`key ${i}`, 'x')
    for (let gc = 1; gc < 20; gc++) {
      other.space.resync(gc * 1_000)
      const writer = new Writer()
      owner.space.writeRecords(writer, 0, 3_000, true, start)
      other.space.readRecords(new Reader(writer.take()), 0, start)
      other.expiry.slices.run()
      const { valueBytes } = other.space
      const { tombstoneBytes } = other.space.keyed
      t.ok(valueBytes <= 4 * maxStateBytes && tombstoneBytes <= maxStateBytes, `${valueBytes}, ${tombstoneBytes} bytes`)
      for (let i = 0; i < 100; i++) owner.set(`key ${gc} ${i}`, 'x')
      for (let i = 0; i < 100; i++) owner.delete(gc === 1 ? `key ${i}` : `key ${gc - 1} ${i}`)
    }
  })

  t.test('applies entries that were dropped earlier because of maxStateBytes', async (t) => {
    const [owner, relay] = [new Held(), new Held()]
    const other = new Held({ maxStateBytes: sizeOfKeyValue('old', bytesOf('1'.repeat(100))) / 2 })
    owner.set('old', '1'.repeat(100))
    owner.set('no room', '2')
    owner.set('gone', '3')
    other.follow(owner)
    t.same(Object.keys(other.state()), ['old'])
    owner.delete('old')
    owner.delete('gone')
    owner.expire(start + graceMs + 16)
    relay.follow(owner)
    other.follow(relay)
    t.same(other.state(), { 'no room': '2' })
    t.equal(other.value('no room'), '2')
  })

  t.test('does not overwrite a key with an older entry, even if entries were dropped for lack of space', async (t) => {
    const [owner, stale, other] = [new Held(), new Held(), new Held({ maxStateBytes: 300 })]
    for (const held of [owner, stale]) held.set('first', '1')
    owner.set('no room', 'x'.repeat(1_000))
    owner.set('k', 'new')
    stale.set('k', 'old')
    other.follow(owner)
    other.space.resync(4)
    const writer = new Writer()
    stale.space.writeRecords(writer, 0, 1e6, false, start)
    other.space.readRecords(new Reader(writer.take()), 0, start)
    t.equal(other.value('k'), 'new')
  })

  t.test('does not advance gcVersion when tombstones from before the resync are garbage-collected', async (t) => {
    const [owner, other] = [new Held(), new Held()]
    owner.set('a', '1')
    owner.delete('a')
    other.follow(owner)
    other.space.resync(1)
    other.expire(start + graceMs + 16)
    t.equal(other.space.gcVersion, 1)
  })

  t.test('reports a key as expired if it expired on the sender first', async (t) => {
    const [owner, other] = [new Held(), new Held()]
    owner.set('timed', '1', start + 160)
    owner.set('gone', '2')
    // The replica receives the entry 64 ms late, so it expires later there than on the owner.
    const writer = new Writer()
    owner.space.writeRecords(writer, 0, 1e6, false, start)
    other.space.readRecords(new Reader(writer.take()), 0, start + 64)
    other.space.finishDelta(2, 2, 0)
    other.reported()
    owner.delete('gone', start - graceMs)
    owner.expire(start + 176)
    t.equal(owner.space.gcVersion, 3)
    t.equal(other.value('timed', start + 176), '1')
    other.follow(owner, start + 176)
    t.same(other.state(start + 176), {})
    t.same(
      other
        .reported()
        .map((one) => [one.kind, 'key' in one ? one.key : ''].join(' '))
        .sort(),
      ['expired timed', 'removed gone'],
    )
    other.expire(start + 500)
    t.same(other.reported(), [], 'reported once')
  })

  t.test('does not deliver an event twice', async (t) => {
    const [owner, other] = [new Held(), new Held()]
    owner.set('gone', '1')
    owner.say('e', 'x')
    other.follow(owner)
    owner.delete('gone')
    owner.say('e', 'y')
    owner.expire(start + graceMs + 16)
    other.reported()
    other.follow(owner)
    t.same(kinds(other.reported()).sort(), ['event', 'removed'])
    t.equal(other.space.eventBytes, owner.space.eventBytes)
  })

  t.test('applies all current entries even if the old ones fill maxStateBytes', async (t) => {
    const limits = { maxStateBytes: 3 * sizeOfKeyValue('k0', bytesOf('x')) }
    const [owner, other] = [new Held(limits), new Held(limits)]
    for (const i of [0, 1, 2]) owner.set(`k${i}`, 'x')
    other.follow(owner)
    for (const i of [0, 1, 2]) owner.delete(`k${i}`)
    owner.expire(start + graceMs + 16)
    for (const i of [3, 4, 5]) owner.set(`k${i}`, 'x')
    while (other.follow(owner));
    t.same(other.state(), owner.state())
    t.equal(other.space.keyed.stateBytes, owner.space.keyed.stateBytes)
  })
})

t.test('tombstones are retained while the log is being transferred, up to a time limit', async (t) => {
  const owner = new Held()
  const collected = (key: string, now: number): boolean => {
    owner.expire(now)
    return owner.space.keyed.tombstoneBytes < sizeOfKeyValue(key, bytesOf(''))
  }
  owner.set('a', '1')
  owner.set('b', '2')
  owner.delete('a')
  /** Advances time while simulating ongoing transfers, which keep postponing the garbage collection of tombstones. */
  const hold = (from: number, until: number): void => {
    for (let now = from; now < until; now += graceMs / 10) {
      owner.space.keyed.postponeTombstoneGc(now)
      owner.expire(now)
    }
  }
  hold(start, start + 3 * graceMs)
  t.notOk(collected('a', start + 3 * graceMs))
  t.equal(owner.space.gcVersion, 0)
  const late = start + 5 * graceMs + 15_000
  t.ok(collected('a', late), 'the transfer has finished')
  t.equal(owner.space.gcVersion, 3)
  owner.delete('b', late + graceMs)
  hold(late + graceMs, late + 10 * graceMs)
  t.notOk(collected('b', late + 10 * graceMs))
  hold(late + 10 * graceMs, late + 12 * graceMs)
  t.ok(collected('b', late + 12 * graceMs), 'endless transfers do not retain it')
  owner.set('c', '3')
  owner.delete('c', late + 12 * graceMs)
  hold(late + 12 * graceMs, late + 15 * graceMs)
  t.notOk(collected('c', late + 15 * graceMs), 'a later transfer gets a hold again')
})

t.test('a replica drops entries beyond twice maxStateBytes', async (t) => {
  const [owner, other] = [new Held(), new Held({ maxStateBytes: 500 })]
  for (let i = 0; i < 10; i++) owner.set(`k${i}`, 'x')
  other.follow(owner)
  t.ok(other.space.keyed.stateBytes <= 1_000)
  t.equal(other.space.keys(start).length, 9)
})

t.test('invalid records are rejected', async (t) => {
  const limits = { maxKeyBytes: 8, maxValueBytes: 8 }
  const refused = (write: (writer: Writer) => void, why: RegExp): void => {
    const writer = new Writer()
    write(writer)
    const bytes = writer.take()
    t.throws(() => new Held(limits).space.readRecords(new Reader(bytes), 0, start), { message: why })
  }
  const record =
    (kind: number, step: number, key: string, value: string) =>
    (writer: Writer): void => {
      writer.u8(kind)
      writer.varint(step)
      writer.text(key)
      writer.bytes(bytesOf(value))
    }
  refused(record(Kind.set, 0, 'a', 'b'), /out of order/)
  refused(record(Kind.set, 1, 'k'.repeat(16_385), 'b'), /over the limit/)
  refused(record(Kind.set, 1, '', 'm'.repeat(1_025)), /over the limit/)
  refused((writer) => {
    writer.raw(Uint8Array.of(omittedSetKind, 1, 1, 0x61, 8, 0, 0xff))
  }, /omits an entry without a reason/)
  refused((writer) => record(Kind.set, 1, 'a', 'b')(writer), /truncated message/)
  refused((writer) => {
    record(Kind.set, 1, 'a', 'b')(writer)
    record(Kind.set, Number.MAX_SAFE_INTEGER, 'a', 'b')(writer)
  }, /out of order/)
})

t.test('skipRecords() stops at the end of the encoded records', async () => {
  const word = fc.record({
    kind: fc.nat(6),
    key: fc.string({ maxLength: 10 }),
    value: fc.uint8Array({ maxLength: 30 }),
    timed: fc.boolean(),
  })
  assertProperty(
    fc.property(fc.array(word, { maxLength: 20 }), (words) => {
      const owner = new Held()
      for (const { kind, key, value, timed } of words) {
        owner.space.write(
          kind as Kind,
          key,
          kind === Kind.tombstone ? new Uint8Array(0) : value,
          timed ? start + 50 : Infinity,
          start,
        )
      }
      const writer = new Writer()
      owner.space.writeRecords(writer, 0, 1e6, false, start)
      writer.u8(77)
      const reader = new Reader(writer.take())
      skipRecords(reader, owner.limits)
      assert.equal(reader.u8(), 77)
    }),
  )
})

t.test('if a delta is truncated, the complete records before the cut are still applied', async () => {
  assertProperty(
    fc.property(fc.integer({ min: 1, max: 10 }), fc.nat(200), (count, cut) => {
      const [owner, other] = [new Held(), new Held()]
      for (let i = 1; i <= count; i++) owner.set(`k${i}`, `v${i}`)
      const writer = new Writer()
      owner.space.writeRecords(writer, 0, 1e6, false, start)
      const bytes = writer.take()
      try {
        other.space.readRecords(new Reader(bytes.subarray(0, cut)), 0, start)
      } catch (error) {
        assert.ok(error instanceof Malformed)
      }
      assert.equal(other.space.keys(start).length, other.space.maxVersion)
      while (other.follow(owner));
      assert.deepEqual(other.state(), owner.state())
    }),
  )
})

t.test('valueCount equals the number of keys after any sequence of changes', async () => {
  const step = fc.record({
    what: fc.constantFrom('set', 'set', 'set', 'brief', 'delete', 'wait', 'send', 'over', 'renew'),
    key: fc.nat(5),
  })
  const run = (steps: readonly { what: string; key: number }[]): void => {
    const [owner, other] = [new Held(), new Held()]
    let now = start
    for (const { what, key } of steps) {
      const { space } = owner
      if (what === 'set') space.write(Kind.set, `k${key}`, bytesOf('x'), Infinity, now)
      else if (what === 'brief') space.write(Kind.set, `k${key}`, bytesOf('x'), now + 50, now)
      else if (what === 'delete') space.write(Kind.tombstone, `k${key}`, bytesOf(''), now + graceMs, now)
      else if (what === 'renew')
        runToCompletion(space.restart({ metadata: bytesOf(''), capabilities: undefined }, undefined, now))
      else if (what === 'over') other.space.resync(space.gcVersion)
      else if (what === 'wait') now += 400
      else {
        const from = Math.min(other.space.maxVersion, space.maxVersion)
        const writer = new Writer()
        const to = space.writeRecords(writer, from, key * 10, true, now)
        other.space.readRecords(new Reader(writer.take()), from, now)
        other.space.finishDelta(to, space.maxVersion, to === space.maxVersion ? 0 : undefined)
      }
      for (const held of [owner, other]) {
        held.expire(now)
        const metadata = held.space.get('', now) === undefined ? 0 : 1
        assert.equal(held.space.valueCount, held.space.keys(now).length + metadata)
      }
    }
  }
  assertProperty(fc.property(fc.array(step, { maxLength: 40 }), run), 500)
  // Replay a missed deletion: a key that the resync doesn't send again must be treated as deleted.
  const missed = ['set', 'send', 'delete', 'wait', 'wait', 'wait', 'set', 'over', 'send', 'send']
  run(missed.map((what, i) => ({ what, key: what === 'send' ? 5 : i === 6 ? 1 : 0 })))
})

t.test("a lone peer's first map writes do not scan the keys that it set earlier", async (t) => {
  const world = new World()
  const peer = world.peer().start()
  await world.run(10)
  for (let i = 0; i < 3_000; i++) peer.set(`own:${i}`, i)
  await world.run(10)
  const read = t.capture(KeyIndex.prototype, 'keyAt', KeyIndex.prototype.keyAt)
  for (let i = 0; i < 100; i++) peer.map('m').set(`entry:${i}`, 'x'.repeat(1_000))
  const keys = read().map(({ returned }) => String(returned))
  t.ok(
    keys.some((key) => key.endsWith('entry:0')),
    'the log has dropped its records',
  )
  t.equal(keys.filter((key) => key.includes('own:')).length, 0)
  await world.stop()
})

long('expiry keeps up with any rate of new entries, however long their keys are', async (t) => {
  for (const padding of ['', 'x'.repeat(1_000), '語'.repeat(300)]) {
    const { space, expiry } = new Held()
    for (let turn = 0, now = start; turn < 6; turn++, now += 100) {
      for (let i = 0; i < 1_000; i++) space.write(Kind.set, `${turn} ${i}${padding}`, bytesOf(''), now + 50, now)
      expiry.run(now)
    }
    t.ok(space.valueCount <= 2_000, `${space.valueCount} values with a padding of ${padding.length}`)
  }
})
