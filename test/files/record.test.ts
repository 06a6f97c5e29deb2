import fc from 'fast-check'
import t from 'tap'
import { isNewer, hasVersion, newestRecord, parseRecord, versionOf, type FileRecord } from '../../lib/files/record.js'
import { assertProperty } from '../fixtures/holds.js'

const bytes = (text: string): Uint8Array => Buffer.from(text)

t.test('parseRecord() accepts only binary contents, string contents and deletions with a valid time', async (t) => {
  t.strictSame(parseRecord({ data: bytes('x'), time: 5 }), { data: bytes('x'), time: 5 })
  t.strictSame(parseRecord({ data: 'ü' }), { data: bytes('ü'), time: 0 }, 'a value set by hand need not have a time')
  t.strictSame(parseRecord({ deleted: true, time: 5 }), { deleted: true, time: 5 })
  const noFiles = [undefined, null, 1, 'x', bytes('x'), [], {}]
  const noData = [{ data: 5 }, { data: null }, { data: ['x'] }, { deleted: 'yes' }]
  const badlyTimed = [NaN, Infinity, 1.5, '5', 1e16].map((time) => ({ data: 'x', time }))
  for (const value of [...noFiles, ...noData, ...badlyTimed])
    t.equal(parseRecord(value), undefined, JSON.stringify(value))
})

t.test('the later version wins, and a file wins over a deletion with the same timestamp', async (t) => {
  const older: FileRecord = { data: bytes('b'), time: 1 }
  const newer: FileRecord = { data: bytes('a'), time: 2 }
  t.equal(newestRecord([older, newer]), newer)
  t.equal(newestRecord([older, { deleted: true, time: 1 }]), older)
  t.equal(newestRecord([]), undefined)
  t.ok(hasVersion(older, versionOf({ data: bytes('b'), time: 1 })))
  t.notOk(hasVersion(older, versionOf({ data: bytes('c'), time: 1 })))
  t.notOk(hasVersion(undefined, versionOf(older)))
})

t.test('the same version wins regardless of arrival order', async (t) => {
  const record = fc.record({ data: fc.uint8Array({ maxLength: 2 }), time: fc.integer({ min: 0, max: 2 }) })
  const some = fc.array(record, { minLength: 1, maxLength: 8 })
  assertProperty(
    fc.property(some, fc.infiniteStream(fc.nat()), (records, dice) => {
      const shuffled = [...records].sort(() => ((dice.next().value as number) % 3) - 1)
      const [one, other] = [newestRecord(records), newestRecord(shuffled)]
      t.strictSame(versionOf(one as FileRecord), versionOf(other as FileRecord))
      t.notOk(records.some((each) => isNewer(versionOf(each), versionOf(one as FileRecord))))
    }),
    50,
  )
})
