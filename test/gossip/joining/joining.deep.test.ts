import t from 'tap'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { explore, rules, type Rules } from './fixtures/model.js'

t.setTimeout(fileTimeoutMs)

/**
 * Returns every seed configuration for three peers, where each peer's seeds are any subset of the other two. The rules
 * are symmetric, so configurations that differ only in the numbering of peers are included once.
 */
function layouts(): number[][] {
  const orders = [
    [0, 1, 2],
    [0, 2, 1],
    [1, 0, 2],
    [1, 2, 0],
    [2, 0, 1],
    [2, 1, 0],
  ]
  const found = new Map<string, number[]>()
  for (let bits = 0; bits < 512; bits++) {
    const seeds = [0, 1, 2].map((p) => (bits >> (3 * p)) & 7 & ~(1 << p))
    const names = orders.map((order) => order.map((p) => order.map((q) => ((seeds[p] ?? 0) >> q) & 1)).join())
    found.set(names.sort()[0] as string, seeds)
  }
  return [...found.values()]
}

const restarts = Number(process.env['RESTARTS'] ?? 2)

t.test('the joining rules uphold their guarantees for three peers in every seed configuration', async (t) => {
  t.equal(layouts().length, 16)
  for (const seeds of layouts()) {
    const { states, broken } = explore(seeds, rules, restarts, 1)
    t.equal(broken, undefined, `seeds ${seeds.join()}: ${states} states`)
  }
})

t.test('removing any one joining rule violates a guarantee', async (t) => {
  const needs: Record<keyof Rules, string> = {
    hasGrace: 'no founder beside a holder in reach',
    waitsForSeeds: 'no founder beside a holder in reach',
    needsReceipt: 'the donor knows the newcomer',
    triesAddresses: 'the last copy is handed over',
  }
  for (const [rule, promise] of Object.entries(needs)) {
    const isBroken = layouts().some((seeds) => explore(seeds, { ...rules, [rule]: false }, 3, 0).broken === promise)
    t.ok(isBroken, `without ${rule}: ${promise}`)
  }
})
