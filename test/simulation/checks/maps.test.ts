import t from 'tap'
import { SharedMapsCheck, type MapReading, type MapWrite } from '../../../simulation/checks/maps.js'
import { CheckHarness } from '../fixtures/harness.js'

interface Harness {
  readonly found: readonly string[]
  readonly allowed: number
  write(changes?: Partial<MapWrite>): void
  reads(next: MapReading): void
}

/** Sets up the shared map check for a single key. The test controls which value the reading peer sees. */
function harness(): Harness {
  let reading: MapReading = { id: undefined, stamp: 0 }
  const c = new CheckHarness((context) => new SharedMapsCheck(context, () => reading))
  return {
    get found() {
      return c.found
    },
    get allowed() {
      return c.check.equalStampLosses
    },
    write: (changes = {}) => {
      const write = { key: 'k', id: 1, isDeletion: false, stamp: 1, bytes: 0, deadlineMs: Infinity, ...changes }
      const before = reading
      reading = { id: write.isDeletion ? undefined : write.id, stamp: write.stamp }
      c.check.recordWrite(c.owner, write)
      reading = before
    },
    reads: (next) => {
      reading = next
      c.check.onStep(c.observer)
    },
  }
}

t.test('no violation is reported if reads are consistent with the writes', async (t) => {
  const c = harness()
  c.write()
  c.reads({ id: 1, stamp: 1 })
  c.write({ id: 2, stamp: 2 })
  c.write({ id: 3, stamp: 3, isDeletion: true })
  c.reads({ id: undefined, stamp: 3 })
  c.write({ id: 4, stamp: 4 })
  c.reads({ id: 4, stamp: 4 })
  t.strictSame(c.found, [])
})

t.test('detects values that reappear, disappear or were never written', async (t) => {
  const returned = harness()
  returned.write()
  returned.write({ id: 2, stamp: 2, isDeletion: true })
  returned.reads({ id: undefined, stamp: 2 })
  returned.reads({ id: 1, stamp: 1 })
  t.strictSame(returned.found, ['deleted and replaced values stay away'])
  const lost = harness()
  lost.write()
  lost.reads({ id: 1, stamp: 1 })
  lost.reads({ id: undefined, stamp: 0 })
  t.strictSame(lost.found, ['nothing is lost'])
  const invented = harness()
  invented.write()
  invented.reads({ id: 7, stamp: 7 })
  t.strictSame(invented.found, ['nothing made up'])
})

t.test('detects a write that has a lower timestamp than the value it was meant to replace', async (t) => {
  const c = harness()
  c.write({ stamp: 5 })
  c.write({ id: 2, stamp: 4 })
  t.strictSame(c.found, ['a later write wins'])
})

t.test('detects a value that is readable after its expiry', async (t) => {
  const c = harness()
  c.write({ deadlineMs: -60_001 })
  t.strictSame(c.found, ['expired values stay away'])
})

/**
 * Simulates a lost write. The reading peer first sees a value with timestamp 5 and no TTL. That value then disappears,
 * because the competing write `rival` replaces it and expires, or is a deletion.
 */
function losesTo(rival: Partial<MapWrite>): Harness {
  const c = harness()
  c.write({ stamp: 5, deadlineMs: 0, ...rival })
  c.write({ id: 2, stamp: 5, bytes: 1 })
  c.reads({ id: 2, stamp: 5 })
  c.reads({ id: undefined, stamp: rival.stamp ?? 5 })
  return c
}

t.test('a value lost to an expired write with an equal timestamp is counted, but is allowed', async (t) => {
  const c = losesTo({})
  c.reads({ id: undefined, stamp: 5 })
  t.strictSame([c.found, c.allowed], [[], 1])
  c.reads({ id: 2, stamp: 5 })
  t.strictSame(c.found, ['deleted and replaced values stay away'], 'the value must not return')
})

t.test('it is a violation if an older write replaces a value, or a value expires too early', async (t) => {
  for (const [rival, invariant] of [
    [{ stamp: 4 }, 'a later write wins'],
    [{ stamp: 4, isDeletion: true }, 'a later write wins'],
    [{ deadlineMs: 1_000 }, 'nothing is lost'],
  ] as const) {
    const { found, allowed } = losesTo(rival)
    t.strictSame([found, allowed], [[invariant], 0])
  }
})
