import t from 'tap'
import { ReplayFilter } from '../../../lib/net/auth/replay-filter.js'
import { seededRandom } from '../../../lib/common/pure/random.js'

t.test('each sequence number within the window is accepted once, in any order', async (t) => {
  const random = seededRandom(Number(process.env['FC_SEED'] ?? 1))
  const filter = new ReplayFilter(1_000, 0)
  const came = new Set<number>()
  let highest = -1
  let [base, taken, late] = [0, 0, 0]
  for (let i = 0; i < 100_000; i++) {
    base += random.below(10_000) === 0 ? random.below(5_000) : random.below(2)
    const number = base + random.below(1_200)
    const isNew = filter.isNew('sender', number, 0)
    if (number > highest - 992) {
      if (isNew === came.has(number)) t.fail(`${number} of ${highest}: ${isNew}`)
      came.add(number)
      taken += isNew ? 1 : 0
    } else {
      late++
      if (isNew) t.fail(`${number} is too late, after ${highest}`)
    }
    highest = Math.max(highest, number)
  }
  t.ok(taken > 10_000 && late > 1_000, `${taken} accepted, ${late} late`)
})

t.test('supports sequence numbers up to 2^32 - 1', async (t) => {
  const filter = new ReplayFilter(1_000, 0)
  for (const number of [2 ** 32 - 1, 2 ** 32 - 2, 2 ** 31, 0]) {
    t.equal(filter.isNew('sender', number, 0), number > 2 ** 32 - 900, String(number))
    t.equal(filter.isNew('sender', number, 0), false)
  }
})

t.test('senders do not affect each other', async (t) => {
  const filter = new ReplayFilter(1_000, 0)
  for (const sender of ['a', 'b', '__proto__', '']) {
    t.ok(filter.isNew(sender, 5, 0))
    t.notOk(filter.isNew(sender, 5, 0))
  }
})

t.test('active senders are kept, and idle senders are eventually evicted', async (t) => {
  const filter = new ReplayFilter(1_000, 0)
  t.ok(filter.isNew('quiet', 1, 0))
  t.ok(filter.isNew('loud', 1, 0))
  for (let now = 100; now <= 1_900; now += 100) t.ok(filter.isNew('loud', now, now))
  t.notOk(filter.isNew('quiet', 1, 1_950), 'not yet')
  for (let now = 2_000; now <= 5_000; now += 100) t.ok(filter.isNew('loud', now, now))
  t.equal(filter.senderCount, 1)
  t.notOk(filter.isNew('loud', 4_900, 5_000))
  t.ok(filter.isNew('quiet', 1, 5_000))
})

t.test('the number of tracked senders is bounded', async (t) => {
  const filter = new ReplayFilter(1_000, 0)
  for (let i = 0; i < 100_000; i++) filter.isNew(`sender ${i}`, 0, 0)
  t.ok(filter.senderCount > 32_768 && filter.senderCount <= 65_536, String(filter.senderCount))
  t.notOk(filter.isNew('sender 99999', 0, 0))
})
