import t from 'tap'
import { cpuMsAt } from '../../../bench/lib/thread-time.js'
import { longestStall } from '../../../bench/lib/stall-monitor.js'

const span = (startTime: number, duration: number, cpuMs = NaN) => ({ startTime, duration, cpuMs })

t.test('the CPU time of a long GC pause is subtracted from a stall, even if the thread was preempted', async (t) => {
  t.equal(longestStall([span(0, 300, 230)], [span(10, 200, 200)]), 30)
  t.equal(longestStall([span(0, 300, 230)], [span(10, 240, 170)]), 60)
})

t.test("the CPU time of a short GC pause is estimated from its duration if it wasn't measured", async (t) => {
  t.equal(longestStall([span(0, 240, 220)], [span(5, 10), span(20, 200, 200)]), 15)
})

t.test('subtracts a GC pause only from the event loop iteration that contains it', async (t) => {
  const pauses = [span(0, 50, 50), span(110, 40, 40), span(170, 25, 25), span(300, 50, 50)]
  t.equal(longestStall([span(100, 60, 60), span(200, 70, 70)], pauses), 70)
})

t.test('interpolates CPU time between two readings, and returns NaN outside their range', async (t) => {
  const readings = [10, 14, 18].map((at, i) => ({ at, cpuMs: i * i }))
  t.strictSame(
    [5, 12, 18, 20].map((at) => cpuMsAt(readings, at)),
    [NaN, 0.5, 4, NaN],
  )
})
