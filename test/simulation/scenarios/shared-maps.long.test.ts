import t, { type Test } from 'tap'
import type { Notice } from '../../../lib/gossip/effects.js'
import { TableRepairReceiver } from '../../../lib/gossip/tables/repair-receiver.js'
import { HybridLogicalClock } from '../../../lib/peer/hybrid-logical-clock.js'
import { PresenceTracker } from '../../../lib/maps/presence.js'
import { maps } from '../../../simulation/scenarios/chaos.js'
import type { Outcome } from '../../../simulation/scenarios/scenario.js'
import { defaultSettings } from '../fixtures/settings.js'

const run = (seed: number): Outcome | Promise<Outcome> => maps.run({ ...defaultSettings, seed }, () => {})

/** Whether any of the first 20 seeds violates the named invariant. */
async function isViolated(name: string): Promise<boolean> {
  for (let seed = 1; seed <= 20; seed++) {
    if ((await run(seed)).violations.some(({ invariant }) => invariant === name)) return true
  }
  return false
}

/**
 * Replaces a method until the test ends. `t.intercept` is too slow here, because it captures a stack trace on each
 * call.
 */
function plant<T, K extends keyof T>(t: Test, prototype: T, name: K, faulty: T[K]): void {
  const sound = prototype[name]
  prototype[name] = faulty
  t.teardown(() => void (prototype[name] = sound))
}

t.test('maps, counters and presence lists keep their guarantees under random faults', async (t) => {
  for (const seed of [5, 16, 44, 85, 199]) {
    const { isConverged, violations } = await run(seed)
    t.strictSame([isConverged, violations], [true, []], `seed ${seed}`)
  }
})

t.test("a write lost in a timestamp tie is counted as a known issue, and doesn't fail the run", async (t) => {
  const { isConverged, violations, figures } = await run(1099)
  t.strictSame([isConverged, violations], [true, []])
  t.ok(Number(figures.equalStampLosses) > 0)
})

t.test('detects an injected bug in which a write ignores the timestamp of the value it replaces', async (t) => {
  const { write } = HybridLogicalClock.prototype
  plant(t, HybridLogicalClock.prototype, 'write', function (this: HybridLogicalClock, bytes: Uint8Array) {
    write.call(this, bytes)
  })
  t.ok(await isViolated('a later write wins'))
})

t.test('detects an injected bug in which map entries and counter shares are never repaired', async (t) => {
  plant(t, TableRepairReceiver.prototype, 'enqueue', () => undefined)
  for (const invariant of ['maps agree', 'counters agree']) t.ok(await isViolated(invariant), invariant)
})

t.test('detects an injected bug in which presence lists ignore deletions', async (t) => {
  const { handleNotices } = PresenceTracker.prototype
  plant(t, PresenceTracker.prototype, 'handleNotices', function (this: PresenceTracker, batch: readonly Notice[]) {
    handleNotices.call(
      this,
      batch.filter(({ kind }) => kind !== 'delete'),
    )
  })
  t.ok(await isViolated('presence lists agree'))
})
