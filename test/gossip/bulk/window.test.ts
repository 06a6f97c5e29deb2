import t from 'tap'
import { PullWindow, maxWindowBytes } from '../../../lib/gossip/bulk/window.js'

/**
 * Simulates a response of `bytes` that takes `ms`, and returns the next window size. The response starts after
 * `waitMs`, which must not affect the size.
 */
function answered(window: PullWindow, bytes: number, ms: number, waitMs = 500): number {
  window.open(0)
  window.recordPart(500, waitMs)
  window.recordPart(bytes, waitMs + ms)
  window.close(waitMs + ms)
  return window.open(0)
}

t.test('the window size adapts to the number of bytes that arrive in half a second', async (t) => {
  const window = new PullWindow(10_000)
  t.equal(answered(window, 10_000, 100), 50_000)
  t.equal(answered(window, 50_000, 1_000), 25_000)
  t.equal(answered(window, 25_000, 60_000), 10_000, 'but no less than its minimum')
})

t.test('on a high-latency link, the pull window holds ten round trips of data, up to 2 s', async (t) => {
  const sizes = [50, 100, 2_000].map((roundTripMs) => new PullWindow(10_000).open(0, roundTripMs))
  t.strictSame(sizes, [10_000, 20_000, 40_000])
})

t.test('a window grows by at most a factor of 16, and never beyond the maximum size', async (t) => {
  const window = new PullWindow(10_000)
  t.equal(answered(window, 10_000, 0), 160_000)
  t.equal(answered(window, 10e6, 1), maxWindowBytes)
})

t.test('the measured transfer speed includes the time to the first byte of each response', async (t) => {
  const window = new PullWindow(10_000)
  t.equal(window.bytesPerMs, undefined)
  answered(window, 10_000, 100, 0)
  t.equal(window.bytesPerMs, 100)
  answered(window, 10_000, 100, 500)
  t.equal(window.bytesPerMs, 50)
})

t.test('a small, fast response changes neither the window size nor the measured speed', async (t) => {
  const window = new PullWindow(10_000)
  answered(window, 10_000, 100, 0)
  t.equal(answered(window, 100, 2), 50_000)
  t.equal(answered(window, 0, 0), 50_000)
  t.equal(window.bytesPerMs, 100)
})
