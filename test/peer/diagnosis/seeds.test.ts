import t from 'tap'
import type { CheckParts } from '../../../lib/peer/diagnosis/parts.js'
import { SeedCheck } from '../../../lib/peer/diagnosis/seeds.js'

/** The check of a peer whose seeds are all other addresses. */
function checkOf(...addresses: string[]): SeedCheck {
  const seeds: CheckParts['seeds'] = {
    result: undefined,
    addresses: () => addresses,
    addressesOf: (seed) => [seed],
    includes: () => false,
    isOwn: () => false,
  }
  return new SeedCheck({ view: { name: 'self:1' }, problems: { counts: {} }, seeds } as CheckParts)
}

t.test('the warning is due after ten seconds, with the latest reason', async (t) => {
  const check = checkOf('seed:1')
  check.failed('seed:1', 'refused')
  check.check(9_000)
  t.equal(check.warning(), undefined)
  check.rejected('seed:1', 'not a peer')
  check.failed('seed:1', 'unreachable')
  check.check(1_000)
  t.equal(check.warning()?.detail, 'seed:1 (not a peer)')
})

t.test('a peer that has met another gets no warning when that one fails', async (t) => {
  const check = checkOf('seed:1')
  check.met('seed:1')
  check.lost('seed:1', 'failed')
  check.check(10_000)
  t.equal(check.warning(), undefined)
})

t.test('the warning names sixteen addresses, and counts the rest', async (t) => {
  const check = checkOf(...Array.from({ length: 18 }, (_, i) => `seed:${i + 1}`))
  check.check(10_000)
  t.match(check.warning()?.detail, /, seed:16 \(no answer\) and 2 more$/)
})
