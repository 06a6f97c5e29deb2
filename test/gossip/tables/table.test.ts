import assert from 'node:assert/strict'
import fc from 'fast-check'
import t, { type Test } from 'tap'
import { thresholdHits, thresholds } from '../../../lib/common/pure/thresholds.js'
import { defaultConfig } from '../../../lib/gossip/config.js'
import { Expiry } from '../../../lib/gossip/state/expiry.js'
import { SmallTableKeys } from '../../../lib/gossip/tables/small-table-keys.js'
import { RecordFlag, recordHeaderBytes, setFlags, writeTimestamp } from '../../../lib/gossip/tables/record.js'
import { TableStore } from '../../../lib/gossip/tables/store.js'
import { EntryReader, EntryWriter } from '../../../lib/gossip/tables/stream.js'
import { BucketSet } from '../../../lib/gossip/tables/checksums.js'
import { State, createWrite, type Table } from '../../../lib/gossip/tables/table.js'
import { encodeText, Reader, Writer } from '../../../lib/gossip/wire/bytes.js'
import { assertProperty } from '../../fixtures/holds.js'

/** A standalone table store, without a peer. */
class Bench {
  now = 1
  readonly expiry = new Expiry()
  readonly store = new TableStore(defaultConfig, this.expiry, undefined)
  #stamp = 0

  /** Writes a value of `size` bytes that all equal `value`, or a deletion if `value` is undefined. */
  write(table: Table, key: string, value: number | undefined, deadline = Infinity, size = 1): void {
    const record = new Uint8Array(recordHeaderBytes + (value === undefined ? 0 : size)).fill(value ?? 0)
    writeTimestamp(record, ++this.#stamp)
    setFlags(record, value === undefined ? RecordFlag.deleted : 0)
    this.store.merge(table, createWrite(encodeText(key), record, this.store.self, deadline), this.now)
    this.store.enforceBudgets(this.now)
  }

  /** Advances time and finishes all work that is due. */
  pass(ms: number): void {
    this.now += ms
    this.expiry.slices.runToCompletion()
    while (this.expiry.nextDue <= this.now) this.expiry.run(this.now)
    this.store.tick(this.now)
    this.expiry.slices.runToCompletion()
  }
}

function lower(t: Test, values: Partial<typeof thresholds>): void {
  const real = { ...thresholds }
  Object.assign(thresholds, values)
  t.teardown(() => void Object.assign(thresholds, real))
}

const valueAt = (table: Table, row: number): number | undefined =>
  table.stateAt(row) === State.value ? table.at(row).record.at(-1) : undefined
const entriesOf = (table: Table) => Array.from(table.rows(), (row) => [table.keyAt(row), valueAt(table, row)])

t.test('a table behaves like a Map, including iteration and TTLs, when its storage layout changes', async (t) => {
  lower(t, {
    maxSmallTableKeys: 4,
    minAbandonedRows: 0,
    minDeletedBytes: 64,
    sliceSteps: 2,
    maxChunkBytes: 128,
    pageBits: 4,
  })
  const kinds = ['set', 'set', 'set', 'lease', 'delete', 'delete', 'pass', 'slice', 'begin', 'walk', 'next', 'next']
  kinds.push('keys', 'next')
  const step = fc.tuple(fc.constantFrom(...kinds), fc.nat(2), fc.nat(7), fc.nat(255))
  const periodMs = 20_000
  const before = { ...thresholdHits }
  let shrunk = 0
  assertProperty(
    fc.property(fc.array(step, { maxLength: 250, size: 'max' }), (steps) => {
      const bench = new Bench()
      const subjects = ['a', 'b', 'c'].map((name) => ({
        table: Object.assign(bench.store.open('M', name), { deletionMs: periodMs }),
        map: new Map<string, { key: string; value: number | undefined; deadline: number }>(),
        iterations: [] as [actual: () => unknown, expected: () => unknown][],
      }))
      for (const [what, which, n, value] of steps) {
        const { table, map, iterations } = subjects[which]!
        const key = ['', 'größe', '\ud800'][n] ?? 'k'.repeat(n * n)
        const wasSmall = subjects.map((each) => each.table.index instanceof SmallTableKeys)
        if (what === 'set' || what === 'lease' || what === 'delete') {
          const deadline = what === 'set' ? Infinity : bench.now + periodMs / 2
          const entry = { key, value: what === 'delete' ? undefined : value, deadline }
          bench.write(table, key, entry.value, deadline, value + 1)
          map.set(key, Object.assign(map.get(key) ?? entry, entry))
        } else if (what === 'pass') {
          bench.pass(periodMs)
          for (const each of subjects) {
            for (const entry of each.map.values()) {
              if (entry.deadline > bench.now) continue
              if (entry.value === undefined) each.map.delete(entry.key)
              else Object.assign(entry, { value: undefined, deadline: entry.deadline + periodMs })
            }
          }
        } else if (what === 'slice') bench.expiry.slices.run()
        else if (what === 'begin') {
          const [rows, keys] = [table.rows(), map.keys()]
          const keyOf = ({ done, value: row }: IteratorResult<number>) => (done ? undefined : table.keyAt(row))
          iterations.push([() => keyOf(rows.next()), () => keys.next().value])
        } else if (what === 'walk') {
          const keys = table.walkKeys(0)[Symbol.iterator]()
          const present = (function* () {
            for (const entry of Array.from(map.values())) {
              if (map.get(entry.key) === entry && entry.value !== undefined) yield entry.key
            }
          })()
          iterations.push([() => keys.next(), () => present.next()])
        } else if (what === 'keys') {
          const keys = table.keys(0)
          const present = (function* () {
            for (const entry of map.values()) if (entry.value !== undefined) yield entry.key
          })()
          iterations.push([() => keys.next(), () => present.next()])
        } else if (iterations.length > 0) {
          const [actual, expected] = iterations.at(-1 - (n % iterations.length))!
          assert.deepEqual(actual(), expected())
        }
        for (const [i, each] of subjects.entries()) {
          if (!wasSmall[i] && each.table.index instanceof SmallTableKeys) shrunk++
          each.table.check()
          assert.deepEqual(
            entriesOf(each.table),
            Array.from(each.map.values(), (entry) => [entry.key, entry.value]),
          )
          assert.deepEqual(
            [...each.table.keys(0)],
            [...each.map.values()].filter((entry) => entry.value !== undefined).map((entry) => entry.key),
          )
          assert.equal(each.table.get(key, bench.now)?.record.at(-1), each.map.get(key)?.value)
        }
      }
    }),
    150,
  )
  const counts = [
    thresholdHits.maxSmallTableKeys - before.maxSmallTableKeys,
    shrunk,
    thresholdHits.minAbandonedRows - before.minAbandonedRows,
  ]
  t.ok(Math.min(...counts) > 50, `tables grew, tables shrank and pools changed so often: ${counts.join(', ')}`)
})

t.test('a transfer sends exactly the entries that existed at its start, even if table layouts change', async (t) => {
  const [source, target] = [new Bench(), new Bench()]
  const [growing, shrinking] = [source.store.open('M', 'growing'), source.store.open('M', 'shrinking')]
  for (let i = 0; i < 20; i++) source.write(growing, `${i}`, i)
  for (let i = 0; i < 100; i++)
    source.write(shrinking, `${i}`, i % 5 === 0 ? i : undefined, i % 5 === 0 ? Infinity : 100)
  const entries = new EntryWriter(source.store, new BucketSet(new Uint8Array(512).fill(255)), () => false)
  const reader = new EntryReader(target.store, undefined)
  const forms = (): boolean[] => [growing, shrinking].map(({ index }) => index instanceof SmallTableKeys)
  t.strictSame(forms(), [true, false])
  for (let batch = 0; !entries.isDone; batch++) {
    if (batch === 10) for (let i = 20; i < 40; i++) source.write(growing, `${i}`, i)
    if (batch === 20) source.write(source.store.open('M', 'later'), 'key', 1)
    if (batch === 80) source.pass(20_000)
    const writer = new Writer()
    entries.write(writer, 1, source.now)
    reader.read(new Reader(writer.take()), source.now)
  }
  t.strictSame(forms(), [false, true])
  const valuesOf = (table: Table) => Array.from(table.keys(source.now), (key) => [key, table.get(key, 0)?.record])
  t.strictSame([...target.store.all()].map(valuesOf), [valuesOf(growing).slice(0, 20), valuesOf(shrinking)])
  t.strictSame([growing.size, shrinking.size], [40, 20])
})

t.test('the storage of deleted tables is reclaimed', async (t) => {
  const bench = new Bench()
  const kept = bench.store.open('M', 'kept')
  bench.write(kept, 'key', 7)
  for (let round = 0; round < 5; round++) {
    for (let i = 0; i < 2_000; i++)
      bench.write(bench.store.getOrCreate(`\0M${round} ${i}\0`), 'key', undefined, bench.now + 1)
    bench.pass(20_000)
    t.equal(bench.store.open('M', `empty ${round}`).index.firstRow, 1, 'the pool has one row')
  }
  t.strictSame(entriesOf(kept), [['key', 7]])
})

t.test("a large value is not copied when its table's storage layout changes", async (t) => {
  const bench = new Bench()
  const table = bench.store.open('M', 'm')
  bench.write(table, 'large', 1, Infinity, 1 << 20)
  const { buffer } = table.get('large', 0)!.record
  for (let i = 0; i < 40; i++) bench.write(table, `${i}`, i)
  t.notOk(table.index instanceof SmallTableKeys)
  t.ok(table.get('large', 0)!.record.buffer === buffer)
})
