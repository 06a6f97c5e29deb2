import t from 'tap'
import { CountersCheck } from '../../../simulation/checks/counters.js'
import { CheckHarness } from '../fixtures/harness.js'

interface Harness {
  readonly found: readonly string[]
  /** Increments the writing peer's counter share, without replicating it yet. */
  add(amount: number): void
  /** Sets the counter shares that the reading peer sees, and runs the check. */
  reads(shares: Readonly<Record<string, number>>): void
  /** Describes a counter share that is out of date on the reading peer, or returns undefined if there is none. */
  lacks(): string | undefined
}

function harness(): Harness {
  const known = [new Map(), new Map()] as Map<string, number>[]
  const c = new CheckHarness((context) => new CountersCheck(context, ({ index }) => new Map(known[index])))
  return {
    get found() {
      return c.found
    },
    add: (amount) => {
      known[1]?.set('a', (known[1].get('a') ?? 0) + amount)
      c.check.recordAddition(c.owner, 'a', amount)
    },
    reads: (shares) => {
      known[0] = new Map(Object.entries(shares))
      c.check.onStep(c.observer)
    },
    lacks: () => c.check.snapshot(c.owner)(c.observer)?.expected,
  }
}

t.test('no violation is reported if a counter share rises to the sum of its increments', async (t) => {
  const c = harness()
  c.add(2)
  c.reads({ a: 2 })
  c.add(3)
  t.equal(c.lacks(), 'a: 5')
  c.reads({ a: 5 })
  t.equal(c.lacks(), undefined)
  t.strictSame(c.found, [])
})

t.test('detects counter shares that decrease, disappear, are too high or were never created', async (t) => {
  for (const [shares, invariant] of [
    [{ a: 1 }, 'a counter never falls'],
    [{}, 'a counter never falls'],
    [{ a: 3 }, 'nothing made up'],
    [{ a: 2, b: 0 }, 'nothing made up'],
  ] as const) {
    const c = harness()
    c.add(2)
    c.reads({ a: 2 })
    c.reads(shares)
    t.strictSame(c.found, [invariant], JSON.stringify(shares))
  }
})
