import fc from 'fast-check'
import t from 'tap'
import type { Clock } from '../../../lib/common/time/clock.js'
import { Deadlines, type DeadlineItem } from '../../../lib/common/time/deadlines.js'
import { assertProperty } from '../../fixtures/holds.js'

class Item implements DeadlineItem {
  readonly dueAt: number
  previousInBucket: DeadlineItem | undefined
  nextInBucket: DeadlineItem | undefined

  constructor(dueAt: number) {
    this.dueAt = dueAt
  }
}

/** A fake clock that jumps forward, like a blocked event loop, and then fires the timers that are due. */
class JumpingClock {
  ms = 0
  readonly timers = new Map<object, { readonly at: number; readonly run: () => void }>()

  now(): number {
    return this.ms
  }

  after(ms: number, run: () => void): () => void {
    const id = {}
    this.timers.set(id, { at: this.ms + ms, run })
    return () => void this.timers.delete(id)
  }

  jump(ms: number): void {
    this.ms += ms
    for (;;) {
      const due = [...this.timers].find(([, { at }]) => at <= this.ms)
      if (due === undefined) return
      this.timers.delete(due[0])
      due[1].run()
    }
  }
}

function newDeadlines(onDue: (item: Item) => void) {
  const clock = new JumpingClock()
  return { clock, deadlines: new Deadlines<Item>(clock as unknown as Clock, onDue) }
}

t.test('the callback runs once for each item that is due, earliest first, unless the item was removed', async () => {
  const step = fc.oneof(
    fc.record({ add: fc.nat(5_000) }),
    fc.record({ remove: fc.nat(50) }),
    fc.record({ wait: fc.nat(1_000) }),
  )
  assertProperty(
    fc.property(fc.array(step, { maxLength: 200 }), (steps) => {
      const reported: Item[] = []
      const { clock, deadlines } = newDeadlines((item) => reported.push(item))
      let model: Item[] = []
      for (const one of steps) {
        if ('add' in one) {
          const item = new Item(clock.ms + one.add)
          deadlines.add(item)
          deadlines.add(item)
          model.push(item)
        } else if ('remove' in one) {
          const item = model[one.remove % Math.max(1, model.length)]
          if (item === undefined) continue
          deadlines.remove(item)
          model = model.filter((other) => other !== item)
        } else {
          clock.jump(one.wait)
          const due = model.filter(({ dueAt }) => dueAt <= clock.ms).sort((a, b) => a.dueAt - b.dueAt)
          const got = reported.splice(0)
          if (got.length !== due.length || got.some((item, i) => item.dueAt !== due[i]?.dueAt)) return false
          model = model.filter((item) => !due.includes(item))
        }
        if (clock.timers.size > 1) return false
      }
      return true
    }),
  )
})

t.test('an item without a deadline starts no timer', async (t) => {
  const { clock, deadlines } = newDeadlines(() => t.fail('reported'))
  deadlines.add(new Item(Infinity))
  t.equal(clock.timers.size, 0)
})

t.test("the callback does not run for a due item if an earlier item's callback removes it", async (t) => {
  const second = new Item(2)
  const reported: Item[] = []
  const { clock, deadlines } = newDeadlines((item) => {
    reported.push(item)
    deadlines.remove(second)
  })
  const first = new Item(1)
  deadlines.add(first)
  deadlines.add(second)
  clock.jump(5)
  t.strictSame(reported, [first])
})

t.test('stop() cancels the timer, and adding an item restarts it', async (t) => {
  const reported: Item[] = []
  const { clock, deadlines } = newDeadlines((item) => reported.push(item))
  deadlines.add(new Item(10))
  deadlines.stop()
  t.equal(clock.timers.size, 0)
  deadlines.add(new Item(20))
  clock.jump(20)
  t.equal(reported.length, 2)
})
