import t from 'tap'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { MemoryTable } from '../../../lib/queue/memory/table.js'

const all = { start: ['n'], end: ['n', '\u{10ffff}'] }

t.test('keeps rows sorted through thousands of random puts and removals', async (t) => {
  const table = new MemoryTable()
  const expected = new Map<number, number>()
  const random = seededRandom(1)
  for (let step = 0; step < 9_000; step++) {
    const n = random.below(2_000)
    const isPut = random.below(9_000) > step
    if (isPut) table.put(['n', n], step)
    else table.remove(['n', n])
    if (isPut) expected.set(n, step)
    else expected.delete(n)
    if (step % 1_500 !== 1_499) continue
    const rows = Array.from(table.getRange(all), ({ key, value }) => [key[1], value])
    t.equal(String(rows), String([...expected].toSorted(([a], [b]) => a - b)))
    t.equal(table.get(['n', n]), expected.get(n))
  }
})

t.test('getRange() includes keys with emoji, and stored bytes are copied rather than shared', async (t) => {
  const table = new MemoryTable()
  const bytes = Uint8Array.of(1)
  for (const name of ['\ufffd', '\u{1f600}', 'a']) table.put(['n', name], [bytes])
  t.strictSame(
    Array.from(table.getRange(all), ({ key }) => key[1]),
    ['a', '\ufffd', '\u{1f600}'],
  )
  bytes[0] = 2
  ;(table.get(['n', 'a']) as Uint8Array[])[0]?.fill(3)
  t.strictSame(table.get(['n', 'a']), [Buffer.of(1)])
})
