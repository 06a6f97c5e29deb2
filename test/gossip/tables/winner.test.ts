import t from 'tap'
import { RecordFlag } from '../../../lib/gossip/tables/record.js'
import { compareWrites, type ComparableWrite } from '../../../lib/gossip/tables/winner.js'

/** Creates a write that is surrounded by padding bytes, which must not affect the comparison. */
function write(stamp: number, flags: number, value: readonly number[], name: string, around = 0): ComparableWrite {
  const source = Uint8Array.of(around, 0, 0, 0, 0, 0, 0, stamp, flags, ...value, around)
  return { source, start: 1, end: source.length - 1, author: { name } }
}

t.test('conflicting writes are ranked by timestamp, deletion flag, length, content and writer name', async (t) => {
  const rising = [
    write(1, 0, [9], 'a'),
    write(1, 0, [1, 1], 'a'),
    write(1, 0, [1, 2], 'b'),
    write(1, 0, [1, 2], 'a'),
    write(1, RecordFlag.deleted, [], 'b'),
    write(2, 0, [0], 'b'),
  ]
  t.strictSame(
    rising.map((a) => rising.map((b) => Math.sign(compareWrites(a, b)))),
    rising.map((_a, i) => rising.map((_b, j) => Math.sign(i - j))),
  )
  t.equal(compareWrites(write(1, 0, [1], 'a', 7), write(1, RecordFlag.keepsTombstone, [1], 'a')), 0)
})
