import t from 'tap'
import { Window, windowBytesMax } from '../../../lib/gossip/bulk/window.js'

/** The answer begins after a long round trip, which must not count. */
function answered(window: Window, bytes: number, ms: number): number {
  window.arrived(500, 10_000)
  window.arrived(bytes, 10_000 + ms)
  window.end(10_000 + ms)
  return window.bytes
}

t.test('a window becomes what arrives in half a second', async (t) => {
  const window = new Window(10_000)
  t.equal(answered(window, 10_000, 100), 50_000)
  t.ok(window.isMeasured)
  t.equal(answered(window, 50_000, 1_000), 25_000)
  t.equal(answered(window, 25_000, 60_000), 10_000, 'but no less than its minimum')
})

t.test(
  'the window of a distant source lasts ten round trips, up to 2 s, and its speed counts the pauses',
  async (t) => {
    const ended = (roundTripMs: number): number[] => {
      const window = new Window(10_000)
      window.arrived(0, 0)
      window.arrived(55_000, 500)
      window.end(500, roundTripMs)
      return [window.bytes, Math.round(window.speed)]
    }
    t.strictSame(ended(50), [55_000, 100_000])
    t.strictSame(ended(100), [110_000, 100_000])
    t.strictSame(ended(2_000), [220_000, 55_000])
  },
)

t.test('a window grows at most sixteenfold, and up to its limit', async (t) => {
  const window = new Window(10_000)
  t.equal(answered(window, 10_000, 0), 160_000)
  t.notOk(window.isMeasured)
  t.equal(answered(window, 10e6, 1), windowBytesMax)
})

t.test('a short and quick answer leaves the window as it is', async (t) => {
  const window = new Window(10_000)
  answered(window, 10_000, 100)
  t.equal(answered(window, 100, 2), 50_000)
  t.equal(answered(window, 0, 0), 50_000)
})
