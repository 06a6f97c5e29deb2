import t from 'tap'
import { dayMs } from '../../../../lib/gossip/tables/tombstone-ttl.js'
import {
  decodeUptime,
  encodeUptime,
  extendUptime,
  isOutdated,
  mergeUptimes,
  type Uptime,
} from '../../../../lib/maps/persistence/uptime/uptime.js'

const ran = (fromDay: number, days: number): Uptime => extendUptime({ time: fromDay * dayMs, days: [] }, days * dayMs)

t.test('a file is outdated by the time a tombstone that was written after it expires', async (t) => {
  for (const savedOn of [100, 100.5, 100.999]) {
    t.equal(isOutdated(savedOn * dayMs, ran(savedOn, 30)), true)
    t.equal(isOutdated(savedOn * dayMs, ran(savedOn, 29)), false)
  }
})

t.test('separate periods add up, overlapping ones count once, and downtime does not count', async (t) => {
  t.equal(isOutdated(0, mergeUptimes(ran(10, 20), ran(200, 20))), true)
  t.equal(isOutdated(0, mergeUptimes(ran(10, 20), ran(15, 20))), false)
  t.equal(isOutdated(50 * dayMs, mergeUptimes(ran(10, 40), ran(200, 20))), false)
})

t.test('a record stays small however long the cluster runs, and survives encoding', async (t) => {
  t.strictSame(encodeUptime(ran(0, 1e6)), [1e6 * dayMs, 1e6 - 59, 1e6])
  const uptime = [ran(3, 0), ran(5, 2), ran(9, 0)].reduce(mergeUptimes)
  t.strictSame(encodeUptime(uptime), [9 * dayMs, 3, 3, 5, 7, 9, 9])
  t.strictSame(decodeUptime(encodeUptime(uptime)), uptime)
})

t.test('an invalid record is ignored', async (t) => {
  const invalid = [undefined, 5, [], [dayMs, 1], [-1], [0.5], ['1'], [2 ** 53], [dayMs, 1, 2], Array(123).fill(0)]
  for (const numbers of invalid) t.equal(decodeUptime(numbers), undefined, JSON.stringify(numbers))
})
