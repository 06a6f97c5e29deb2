import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { Expiry, type Timer, type TimerOwner } from '../../../lib/gossip/state/expiry.js'
import { assertProperty } from '../../fixtures/holds.js'
import '../../fixtures/checks.js'

const expired: Timer[] = []
const owner: TimerOwner = { expire: (timer) => void expired.push(timer) }

const due = (expiry: Expiry, now: number): Timer[] => {
  expiry.run(now)
  return expired.splice(0)
}

t.test('every timer expires once, in order, never early and at most 16 ms late', async () => {
  const step = fc.oneof(
    fc.record({ do: fc.constant('add' as const), in: fc.integer({ min: 0, max: 2_000 }) }),
    fc.record({ do: fc.constant('drop' as const), pick: fc.nat() }),
    fc.record({ do: fc.constant('wait' as const), ms: fc.nat(300) }),
  )
  assertProperty(
    fc.property(fc.array(step, { maxLength: 200, size: 'max' }), (steps) => {
      const expiry = new Expiry()
      const held = new Set<Timer>()
      let now = 1_000
      for (const step of steps) {
        if (step.do === 'add') {
          held.add(expiry.add(owner, now + step.in))
        } else if (step.do === 'drop') {
          const entry = [...held][step.pick % Math.max(1, held.size)]
          if (entry === undefined) continue
          held.delete(entry)
          expiry.cancel(entry)
        } else {
          now += step.ms
          let last = 0
          for (const entry of due(expiry, now)) {
            assert.ok(held.delete(entry), 'once')
            assert.ok(entry.deadline <= now, 'not early')
            assert.ok(entry.deadline > last - 16, 'in order')
            last = Math.max(last, entry.deadline)
          }
          for (const entry of held) assert.ok(entry.deadline > now - 16, 'not late')
          assert.ok(expiry.nextDue > now)
        }
        const first = Math.min(...[...held].map((entry) => entry.deadline))
        assert.ok(expiry.nextDue <= first + 16, `the next is at ${first}, and ${expiry.nextDue} is waited for`)
      }
      due(expiry, now + 5_000)
      assert.equal(expiry.nextDue, Infinity)
    }),
  )
})

t.test('each expired timer is passed to its own callback, along with its row number', async (t) => {
  const expiry = new Expiry()
  const rows: number[] = []
  const mine = expiry.add(owner, 100, 1)
  expiry.add({ expire: ({ row }) => void rows.push(row) }, 100, 2)
  t.strictSame([due(expiry, 200), rows], [[mine], [2]])
})

t.test('an expiry callback can add a new timer with a later deadline', async (t) => {
  const expiry = new Expiry()
  expiry.add({ expire: () => void expiry.add(owner, 500) }, 100)
  expiry.run(112)
  t.same(due(expiry, 400), [])
  t.equal(due(expiry, 512).length, 1)
})

t.test('nextDue moves to the next deadline once all earlier timers are canceled', async (t) => {
  const expiry = new Expiry()
  expiry.add(owner, 16_000)
  const replaced = Array.from({ length: 3 }, () => expiry.add(owner, 3_200))
  t.equal(expiry.nextDue, 3_200)
  for (const entry of replaced) expiry.cancel(entry)
  t.equal(expiry.nextDue, 16_000)
})

t.test('remaining timers expire on time after thousands were canceled', async (t) => {
  const expiry = new Expiry()
  const kept: Timer[] = []
  for (let i = 0; i < 10_000; i++) {
    const entry = expiry.add(owner, 1_000 + (i % 700))
    if (i % 100 === 0) kept.push(entry)
    else expiry.cancel(entry)
  }
  t.same(new Set(due(expiry, 2_000)), new Set(kept))
  t.equal(expiry.nextDue, Infinity)
})
