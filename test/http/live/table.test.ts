import t from 'tap'
import { FeedTable } from '../../../lib/http/live/table.js'

t.test('an update returns new rows, changed fields, and the keys of removed rows', async (t) => {
  const table = new FeedTable<{ key: string; a: number | null; b: string }>()
  t.equal(table.update([]), undefined)
  t.strictSame(table.update([{ key: 'x', a: 1, b: '' }]), { set: [{ key: 'x', a: 1, b: '' }] })
  t.equal(table.update([{ key: 'x', a: 1, b: '' }]), undefined)
  t.strictSame(
    table.update([
      { key: 'x', a: null, b: '' },
      { key: '__proto__', a: NaN, b: 'y' },
    ]),
    {
      set: [
        { key: 'x', a: null },
        { key: '__proto__', a: NaN, b: 'y' },
      ],
    },
  )
  t.strictSame(table.update([{ key: '__proto__', a: NaN, b: 'y' }]), { gone: ['x'] })
  t.strictSame(table.rows, [{ key: '__proto__', a: NaN, b: 'y' }])
})
