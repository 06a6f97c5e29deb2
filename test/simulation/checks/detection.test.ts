import t from 'tap'
import { DetectionCheck } from '../../../simulation/checks/detection.js'
import { CheckHarness, FakePeer } from '../fixtures/harness.js'

const failed = { kind: 'peer:stop', peer: 'peer1', reason: 'failed' } as const

function harness(): CheckHarness<DetectionCheck> {
  const made = new CheckHarness((context) => new DetectionCheck(context, 5_000))
  made.meets()
  made.observer.sees('peer1', { state: 'alive' })
  return made
}

function crash(c: CheckHarness<DetectionCheck>): void {
  c.check.recordCrash(c.owner, [c.observer])
  c.checker.onEnd(c.owner, 'crashed')
}

t.test('a crash that is detected in time is not a violation, and its detection time is recorded', async (t) => {
  const c = harness()
  crash(c)
  c.nowMs = 1_500
  c.hears(failed)
  c.nowMs = 9_000
  c.sweeps()
  t.strictSame(c.found, [])
  t.strictSame(c.check.crashes[0]?.detectionTimesMs, [1_500])
  t.equal(c.check.falseDeathReports, 0)
})

t.test('a crash that is not detected in time is reported once', async (t) => {
  const c = harness()
  crash(c)
  c.nowMs = 5_001
  c.sweeps()
  c.sweeps()
  t.strictSame(c.found, ['crashes are detected'])
})

t.test('wrongly declaring a peer dead, then alive, then dead again adds two false positives', async (t) => {
  const c = harness()
  c.hears(failed)
  t.strictSame([c.check.falseDeaths, c.check.falseDeathReports], [1, 1])
  c.hears({ kind: 'peer:start', peer: 'peer1' }, failed)
  t.strictSame([c.check.falseDeaths, c.check.falseDeathReports], [2, 2])
})

t.test('two observers that declare the same running peer dead add only one false positive', async (t) => {
  const c = harness()
  const second = new FakePeer(2)
  c.checker.onNotices(second, [{ kind: 'peer:new', peer: 'peer1', incarnation: 1, metadata: new Uint8Array(0) }])
  c.hears(failed)
  c.checker.onNotices(second, [failed])
  t.strictSame([c.check.falseDeaths, c.check.falseDeathReports], [1, 2])
  c.hears({ kind: 'peer:start', peer: 'peer1' }, failed)
  t.strictSame([c.check.falseDeaths, c.check.falseDeathReports], [1, 3], 'the second still considers it dead')
})

t.test('an observer that knows only an earlier incarnation need not detect the crash', async (t) => {
  const c = harness()
  c.checker.onStart(c.owner, 2)
  crash(c)
  c.nowMs = 5_001
  c.sweeps()
  t.strictSame(c.found, [])
})

t.test("detection time excludes the observer's own stalls", async (t) => {
  let stalledMs = 100
  const c = new CheckHarness((context) => new DetectionCheck(context, 5_000, () => stalledMs))
  c.meets()
  c.observer.sees('peer1', { state: 'alive' })
  crash(c)
  c.nowMs = 2_500
  stalledMs = 800
  c.hears(failed)
  t.strictSame(c.check.crashes[0]?.detectionTimesMs, [1_800])
  t.equal(c.check.crashes[0]?.lastDetectionWithStallsMs, 2_500)
})
