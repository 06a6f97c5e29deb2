import t from 'tap'
import { isLater, isSameValue, stampBytes, HybridLogicalClock } from '../../lib/peer/hybrid-logical-clock.js'

const hour = 3_600_000

function stamped(stamps: HybridLogicalClock, ...rest: number[]): Uint8Array {
  const bytes = Uint8Array.from([...Array.from({ length: stampBytes }, () => 0), ...rest])
  stamps.write(bytes)
  return bytes
}

t.test('timestamps increase even if the wall clock stops or goes backward', async (t) => {
  let wall = Date.UTC(2026, 0)
  const stamps = new HybridLogicalClock(() => wall)
  let before = stamped(stamps)
  for (const step of [0, 0, 1, -hour, 5, 2 * hour]) {
    wall += step
    const next = stamped(stamps)
    t.ok(isLater(next, before))
    before = next
  }
})

t.test('a new timestamp is later than every timestamp that the writer has seen', async (t) => {
  const fast = new HybridLogicalClock(() => Date.UTC(2026, 0) + hour)
  const slow = new HybridLogicalClock(() => Date.UTC(2026, 0))
  const first = stamped(fast)
  t.notOk(isLater(stamped(slow), first))
  slow.observe(first)
  t.ok(isLater(stamped(slow), first))
})

t.test('an invalid or far-future timestamp does not advance the clock', async (t) => {
  const wall = Date.UTC(2026, 0)
  const stamps = new HybridLogicalClock(() => wall)
  const absurd = Uint8Array.from([0x1f, 255, 255, 255, 255, 255, 255, 1])
  stamps.observe(absurd)
  stamps.observe(Uint8Array.from([255, 255]))
  t.ok(isLater(absurd, stamped(stamps)))
  const expected = wall * 1_024
  t.equal(
    stamped(stamps).reduce((sum, byte) => sum * 256 + byte, 0),
    expected + 1,
  )
})

t.test('values with equal timestamps have a consistent order', async (t) => {
  const wall = () => Date.UTC(2026, 0)
  const a = stamped(new HybridLogicalClock(wall), 1)
  const b = stamped(new HybridLogicalClock(wall), 2)
  t.not(isLater(a, b), isLater(b, a))
  t.notOk(isSameValue(a, b))
  const stamps = new HybridLogicalClock(wall)
  t.ok(isSameValue(stamped(stamps, 7), stamped(stamps, 7)))
})
