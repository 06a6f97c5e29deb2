import t from 'tap'
import { countTableReads } from '../../../bench/lib/table-reads.js'

class Letters {
  readonly #entries = ['a', 'b', 'c'].map((value, key) => ({ key, value }))

  get([key]: unknown[]): unknown {
    return this.#entries.find((entry) => entry.key === key)?.value
  }

  getRange(_range: object): Iterable<{ key: unknown; value: unknown }> {
    return this.#entries
  }
}

t.test('lookups, scans and the entries that a scan actually yields are counted', async (t) => {
  const reads = countTableReads(Letters.prototype)
  const [table, range] = [new Letters(), { start: [0], end: [3] }]
  t.strictSame([table.get([1]), table.get([7]), reads()], ['b', undefined, 2])
  t.strictSame([[...table.getRange(range)].length, reads()], [3, 6])
  const [first] = table.getRange(range)
  t.strictSame([first?.value, reads()], ['a', 8], 'a scan that stops early')
})
