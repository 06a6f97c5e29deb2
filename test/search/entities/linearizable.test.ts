import fc from 'fast-check'
import t from 'tap'
import { findLinearizationFailure, type Operation } from './linearizable.js'
import { assertProperty } from '../../fixtures/holds.js'

/** Checks linearizability by brute force: tries every order, with each operation taking effect as early as possible. */
function hasOrder(rest: readonly Operation[], value = 0, now = 0): boolean {
  if (rest.every(({ to }) => to === Infinity)) return true
  return rest.some((next) => {
    const at = Math.max(now, next.from)
    if (next.found !== value || at > Math.min(next.to, next.until ?? Infinity)) return false
    return hasOrder(
      rest.filter((each) => each !== next),
      next.left,
      at,
    )
  })
}

t.test('the linearizability checker agrees with a brute-force search', async (t) => {
  const [value, time] = [fc.nat(2), fc.nat(8)]
  const drawn = fc.record({ from: time, ms: time, found: value, left: value, isUncertain: fc.boolean() })
  const verdicts = { true: 0, false: 0 }
  assertProperty(
    fc.property(fc.array(drawn, { maxLength: 7 }), (all) => {
      const operations = all.map(({ from, ms, found, left, isUncertain }, id): Operation => {
        const end = isUncertain && found !== left ? { to: Infinity, until: from + ms } : { to: from + ms }
        return { id, from, found, left, ...end }
      })
      const isLinearizable = hasOrder(operations)
      if (operations.length > 3) verdicts[`${isLinearizable}`]++
      return isLinearizable === (findLinearizationFailure(operations) === undefined)
    }),
    5_000,
  )
  t.ok(verdicts.true > 50 && verdicts.false > 50, JSON.stringify(verdicts))
})

t.test('reports a stale read along with the value that it should have seen', async (t) => {
  const write = { id: 1, from: 0, to: 10, found: 0, left: 1 }
  const read = { id: 2, from: 11, to: 12, found: 0, left: 0 }
  t.strictSame(findLinearizationFailure([write, read]), { value: 1, operation: read })
  t.equal(findLinearizationFailure([write, { ...read, from: 9 }]), undefined)
})
