import t from 'tap'
import { KeyHistoryCheck } from '../../../simulation/checks/history.js'
import { CheckHarness } from '../fixtures/harness.js'

function harness(): CheckHarness {
  const made = new CheckHarness((context) => new KeyHistoryCheck(context))
  made.meets()
  return made
}

t.test('key changes that arrive in order cause no violation, even if some are skipped', async (t) => {
  const c = harness()
  for (const text of ['1', '2', '3']) c.wrote('k', text)
  c.wrote('k')
  c.wrote('k', '1')
  c.hears(c.set('k', '1'), c.set('k', '3'))
  c.hears(c.deleted('k'), c.set('k', '1'))
  t.strictSame(c.found, [])
})

t.test('a value that was never set is a violation', async (t) => {
  const c = harness()
  c.wrote('k', '1')
  c.hears(c.set('k', '2'))
  c.hears(c.set('other', '1'))
  t.strictSame(c.found, ['nothing made up', 'nothing made up'])
})

t.test('a duplicate or outdated value is a violation', async (t) => {
  const twice = harness()
  twice.wrote('k', '1')
  twice.hears(twice.set('k', '1'))
  twice.hears(twice.set('k', '1'))
  t.strictSame(twice.found, ['callbacks in version order'])
  const late = harness()
  late.wrote('k', '1')
  late.wrote('k', '2')
  late.hears(late.set('k', '2'))
  late.hears(late.set('k', '1'))
  t.strictSame(late.found, ['callbacks in version order'])
})

t.test('a version that decreases between two notifications is a violation', async (t) => {
  const c = harness()
  c.wrote('a', '1')
  c.wrote('b', '2')
  c.observer.has('peer1', 'a', '1', 5)
  c.observer.has('peer1', 'b', '2', 4)
  c.hears(c.set('a', '1'))
  c.hears(c.set('b', '2'))
  t.strictSame(c.found, ['callbacks in version order'])
})

t.test('a deleted key that reappears is a violation', async (t) => {
  const c = harness()
  c.wrote('k', '1')
  c.wrote('k')
  c.hears(c.set('k', '1'))
  c.hears(c.deleted('k'))
  c.hears(c.set('k', '1'))
  t.strictSame(c.found, ['deleted stays deleted'])
})

t.test('a key that disappears without a deletion, restart or expiry is a violation', async (t) => {
  const made = harness()
  made.wrote('k', '1')
  made.hears(made.set('k', '1'), made.deleted('k'))
  made.nowMs = 6_000
  made.sweeps()
  t.strictSame(made.found, ['nothing made up'])
  const superseded = harness()
  superseded.wrote('k', '1')
  superseded.hears(superseded.set('k', '1'), superseded.deleted('k'))
  superseded.nowMs = 1_000
  superseded.meets(2)
  superseded.nowMs = 6_000
  superseded.sweeps()
  t.strictSame(superseded.found, [], 'a new incarnation removes the keys of the old one')
  const expired = harness()
  expired.wrote('k', '1', 1_000)
  expired.hears(expired.set('k', '1'))
  expired.nowMs = 1_000
  expired.hears(expired.deleted('k'))
  expired.nowMs = 7_000
  expired.sweeps()
  t.strictSame(expired.found, [])
})

t.test('a deleted key that can still be read is a violation', async (t) => {
  const c = harness()
  c.wrote('k', '1')
  c.wrote('k')
  c.hears(c.set('k', '1'), c.deleted('k'))
  c.observer.has('peer1', 'k', '1')
  c.sweeps()
  c.sweeps()
  t.ok(c.found.includes('deleted stays deleted'))
})

t.test('a key that is still readable long after its expiry is a violation', async (t) => {
  const c = harness()
  c.wrote('k', '1', 1_000)
  c.hears(c.set('k', '1'))
  c.observer.has('peer1', 'k', '1')
  c.nowMs = 2_000
  c.sweeps()
  c.sweeps()
  t.strictSame(c.found, [], 'a short delay is tolerated')
  c.nowMs = 60_000
  c.sweeps()
  c.sweeps()
  t.ok(c.found.includes('deleted stays deleted'))
})

t.test('a value that was written several times may stay readable until the longest of its TTLs expires', async (t) => {
  const isViolated = (writes: readonly (readonly [string, number])[]): boolean => {
    const c = harness()
    for (const [text, deadlineMs] of writes) c.wrote('k', text, deadlineMs)
    c.hears(c.set('k', '1'))
    c.observer.has('peer1', 'k', '1')
    c.nowMs = 60_000
    c.sweeps()
    c.sweeps()
    return c.found.length > 0
  }
  t.notOk(
    isViolated([
      ['1', 1_000],
      ['1', Infinity],
    ]),
    'lifetime removed',
  )
  t.notOk(
    isViolated([
      ['1', 1_000],
      ['1', 90_000],
    ]),
    'lifetime extended',
  )
  t.notOk(
    isViolated([
      ['1', 1_000],
      ['2', 1_000],
      ['1', Infinity],
    ]),
    'another value in between',
  )
  t.ok(
    isViolated([
      ['1', 1_000],
      ['1', 5_000],
    ]),
    'all TTLs have expired',
  )
  t.ok(
    isViolated([
      ['1', 1_000],
      ['2', Infinity],
    ]),
    'another value lasts',
  )
})

t.test("a reader's copy must expire on time, even if the writer has since removed the TTL", async (t) => {
  const c = harness()
  c.wrote('k', '1', 1_000)
  c.hears(c.set('k', '1'))
  c.observer.has('peer1', 'k', '1')
  c.nowMs = 500
  c.wrote('k', '1')
  c.nowMs = 60_000
  c.sweeps()
  c.sweeps()
  t.ok(c.found.includes('deleted stays deleted'))
})

t.test('a value must expire once the reader has received a write that gave it a TTL', async (t) => {
  const c = harness()
  c.wrote('k', '1')
  c.wrote('k', '1', 1_000)
  c.hears(c.set('k', '1'), c.set('k', '1'))
  c.observer.has('peer1', 'k', '1')
  c.nowMs = 60_000
  c.sweeps()
  c.sweeps()
  t.ok(c.found.includes('deleted stays deleted'))
})

t.test('two writes of the same value may be reported in one batch', async (t) => {
  const c = harness()
  c.wrote('k', '1', 1_000)
  c.wrote('k', '1')
  c.observer.has('peer1', 'k', '1', 4)
  c.hears(c.set('k', '1'), c.set('k', '1'))
  t.strictSame(c.found, [])
})

t.test('a TTL may start when the key arrives, but only if the network could have replayed it', async (t) => {
  const isViolated = (replayedAtMs: number, readAtMs: number): boolean => {
    const c = harness()
    c.nowMs = 1_000
    c.wrote('k', '1', 2_000)
    c.nowMs = 50_000
    c.checker.truth.lastReplayAtMs = replayedAtMs
    c.hears(c.set('k', '1'))
    c.observer.has('peer1', 'k', '1')
    c.nowMs = readAtMs
    c.sweeps()
    c.sweeps()
    return c.found.includes('deleted stays deleted')
  }
  t.notOk(isViolated(50_000, 50_500))
  t.ok(isViolated(50_000, 80_000), 'the copy must still expire')
  t.ok(isViolated(500, 50_500), 'a replay before the write explains nothing')
})

t.test('an unknown incarnation, or an old one that reappears, is a violation', async (t) => {
  const c = harness()
  c.meets(7)
  c.wrote('k', '1')
  c.hears(c.set('k', '1'))
  t.strictSame(c.found, ['nothing made up'])
  c.meets(1)
  t.strictSame(c.found, ['nothing made up', 'old incarnations stay away'])
})

t.test('a value that belongs to an earlier incarnation of its writer is a violation', async (t) => {
  const c = harness()
  c.wrote('k', 'old')
  c.checker.onEnd(c.owner, 'crashed')
  c.checker.onStart(c.owner, 2)
  c.wrote('k', 'new')
  c.meets(2)
  c.hears(c.set('k', 'new'))
  t.strictSame(c.found, [])
  c.hears(c.set('k', 'old'))
  t.strictSame(c.found, ['nothing made up'])
})

t.test('a peer that uses believe() may adopt values from other peers, but not invent them', async (t) => {
  const c = harness()
  const record = c.checker.truth.getLatestRecord('peer1')
  if (record !== undefined) record.canAdopt = true
  c.checker.truth.recordWrite('peer0', 'k', new TextEncoder().encode('adopted'), Infinity)
  c.hears(c.set('k', 'adopted'))
  t.strictSame(c.found, [])
  c.hears(c.set('k', 'invented'))
  t.strictSame(c.found, ['nothing made up'])
})

t.test('the keys of a forgotten peer may be removed', async (t) => {
  const c = harness()
  c.wrote('k', '1')
  c.hears(c.set('k', '1'))
  c.hears(c.deleted('k'), { kind: 'peer:forgotten', peer: c.owner.name })
  c.nowMs = 10_000
  c.sweeps()
  t.strictSame(c.found, [])
})
