import t from 'tap'
import { RestartBackoff } from '../../../lib/apps/process/restart-backoff.js'

t.test('the restart delay doubles with each crash, up to a minute', async (t) => {
  const restarts = new RestartBackoff()
  const pauses = Array.from({ length: 10 }, () => restarts.recordCrash(10))
  t.strictSame(pauses, [500, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 60_000, 60_000, 60_000])
})

t.test('a completed task or a minute of uptime resets the restart delay', async (t) => {
  const restarts = new RestartBackoff()
  for (const [upMs, isUseful] of [
    [10, true],
    [60_000, false],
  ] as const) {
    restarts.recordCrash(10)
    restarts.recordCrash(10)
    t.equal(restarts.recordCrash(upMs, isUseful), 500)
    t.equal(restarts.recordCrash(10), 1_000)
  }
})
