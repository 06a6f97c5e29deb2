import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { Column } from '../../../lib/gossip/state/columns.js'
import { Slices } from '../../../lib/common/pure/slices.js'
import { maxWireKeyBytes } from '../../../lib/gossip/config.js'
import { KeyIndex } from '../../../lib/gossip/state/key-index.js'
import { Reader, Writer } from '../../../lib/gossip/wire/bytes.js'
import { overrideChecks } from '../../fixtures/checks.js'
import { assertProperty } from '../../fixtures/holds.js'
import { bytesOf } from '../fixtures/members.js'
import { long } from '../../fixtures/long.js'

const indexOf = (seed: number, truncateRows = (): unknown => 0): KeyIndex =>
  new KeyIndex(seed, { moveRow: () => {}, truncateRows }, new Slices())

t.test('any string can be a key, and distinct strings get distinct rows', async (t) => {
  const keys = [
    '',
    '\0',
    'a',
    'a\0',
    'é',
    'e\u0301',
    '€',
    '😀',
    '\ud83d',
    '\ude00',
    '\ufffd',
    'x'.repeat(maxWireKeyBytes),
  ]
  const index = indexOf(7)
  const rows = keys.map((key) => index.add(key))
  t.strictSame(rows, [...keys.keys()])
  t.strictSame(
    keys.map((key) => index.find(key)),
    rows,
  )
  t.strictSame(
    rows.map((row) => index.keyAt(row)),
    keys,
  )
})

t.test('a key over the length limit is not found, and adding it throws', async (t) => {
  const index = indexOf(7)
  const long = 'x'.repeat(maxWireKeyBytes + 1)
  t.equal(index.find(long), -1)
  t.throws(() => index.add(long), RangeError)
  t.equal(index.size, 0)
})

t.test('keys with colliding hashes remain distinct', async (t) => {
  const index = indexOf(0)
  // Hashes have 30 bits, so about 18 pairs of these 200,000 keys collide.
  for (let i = 0; i < 200_000; i++) index.add(`key:${i}`)
  t.equal(index.size, 200_000)
})

t.test('deleting a key that is longer than all the others combined frees its memory', async (t) => {
  const index = indexOf(7)
  for (let i = 0; i < 100; i++) index.add(String(i))
  index.delete(index.add('x'.repeat(10_000)))
  t.equal(index.rowCount, 100)
})

t.test('adding a key as bytes or as a string yields the same row, including for non-ASCII keys', async (t) => {
  const index = indexOf(7)
  const addBytes = (key: string): number => index.addBytes(bytesOf(`<${key}>`), 1, 1 + bytesOf(key).length)
  for (const key of ['a', 'a键b']) index.add(key)
  t.equal(index.find('b'), -1)
  t.strictSame(['a', 'a键b', 'b', 'b', 'ä', 'x😀', ''].map(addBytes), [0, 1, 2, 2, 3, 4, 5])
  t.strictSame(
    ['b', 'ä', 'x😀', ''].map((key) => index.add(key)),
    [2, 3, 4, 5],
  )
  t.strictSame(
    ['ä', 'new'].map((key) => index.addBytes(bytesOf(key), 0, bytesOf(key).length)),
    [3, 6],
  )
  t.strictSame(
    [...index.rows()].map((row) => index.keyAt(row)),
    ['a', 'a键b', 'b', 'ä', 'x😀', '', 'new'],
  )
})

t.test('keys that span page boundaries stay intact, even when they are moved', async (t) => {
  overrideChecks(t, true, { pageBits: 3, minDeletedBytes: 0 })
  const text = fc.string({ unit: fc.constantFrom('a', 'b', 'é', '😀'), maxLength: 40, size: 'max' })
  assertProperty(
    fc.property(fc.uniqueArray(fc.tuple(text, fc.nat(3)), { selector: ([key]) => key, size: 'medium' }), (keys) => {
      const index = indexOf(7)
      for (const [key, n] of keys) {
        if (n % 2 === 0) index.add(key)
        else index.addBytes(bytesOf(key), 0, bytesOf(key).length)
      }
      for (const [key, n] of keys) if (n > 0) index.delete(index.find(key))
      const kept = keys.filter(([, n]) => n === 0).map(([key]) => key)
      const written = (row: number): string => {
        const writer = new Writer()
        index.writeKey(row, writer)
        return new Reader(writer.take()).text(maxWireKeyBytes)
      }
      index.check()
      assert.deepEqual(Array.from(index.rows(), written), kept)
      assert.deepEqual(
        [...index.rows()].filter((row) => index.hasPrefix(row, 'ab')).map((row) => index.keyAt(row)),
        kept.filter((key) => key.startsWith('ab')),
      )
    }),
  )
})

t.test('iteration behaves like that of a Set while rows are deleted, added and renumbered', async (t) => {
  const visit = (keys: Iterable<string>, add: (key: string) => unknown, remove: (key: string) => unknown): string[] => {
    for (let i = 0; i < 1_000; i++) add(String(i))
    return Array.from(keys, (key) => {
      if (key === '300') for (let i = 0; i < 1_000; i++) if (i % 7 !== 0) remove(String(i))
      if (key === '700') add('1')
      return key
    })
  }
  const set = new Set<string>()
  let compactions = 0
  const index = indexOf(7, () => compactions++)
  function* keys(): Iterable<string> {
    for (const row of index.rows()) yield index.keyAt(row)
  }
  t.strictSame(
    visit(
      keys(),
      (key) => index.add(key),
      (key) => index.delete(index.find(key)),
    ),
    visit(
      set,
      (key) => set.add(key),
      (key) => set.delete(key),
    ),
  )
  t.equal(compactions, 2)
})

t.test('rows({ includeAdded: false }) skips keys added during the iteration, despite compactions', async (t) => {
  const index = indexOf(1)
  const keys = Array.from({ length: 500 }, (_, i) => `key ${i}`)
  for (const key of keys) index.add(key)
  const seen: string[] = []
  for (const row of index.rows({ includeAdded: false })) {
    const key = index.keyAt(row)
    if (seen.push(key) > keys.length) break
    index.delete(row)
    index.add(key)
    index.delete(index.add(`brief ${key}`))
  }
  t.strictSame(seen, keys)
})

long('the index and its iterators behave like a Set during an incremental compaction', async (t) => {
  overrideChecks(t, true, { sliceSteps: 2, minDeletedBytes: 0, pageBits: 3 })
  const step = fc.tuple(fc.constantFrom('add', 'add', 'delete', 'delete', 'slice', 'next', 'begin'), fc.nat(15))
  let gaps = 0
  assertProperty(
    fc.property(fc.array(step, { maxLength: 300, size: 'max' }), (steps) => {
      const [set, slices, column] = [new Set<string>(), new Slices(), [] as string[]]
      let moves = 0
      const moveRow = (from: number, to: number): void => {
        column[to] = column[from] as string
        moves++
      }
      const index = new KeyIndex(7, { moveRow, truncateRows: (count) => (column.length = count) }, slices)
      const iterations = [{ rows: index.rows(), keys: set.keys() }]
      for (const [what, n] of steps) {
        const key = `${n}${'x'.repeat(n)}`
        moves = 0
        if (what === 'add') {
          column[index.add(key)] = key
          set.add(key)
        } else if (what === 'delete' && set.delete(key)) index.delete(index.find(key))
        else if (what === 'slice') slices.run()
        else if (what === 'begin') iterations.push({ rows: index.rows(), keys: set.keys() })
        else if (what === 'next') {
          const { rows, keys } = iterations.at(-1 - (n % iterations.length)) as (typeof iterations)[0]
          assert.equal(column[rows.next().value as number], keys.next().value)
        }
        if (what === 'slice') assert.ok(moves <= 2)
        if (moves > 0 && !slices.isIdle) gaps++
        index.check()
        assert.deepEqual(
          Array.from(index.rows(), (row) => [index.keyAt(row), column[row], index.find(index.keyAt(row)) === row]),
          Array.from(set, (held) => [held, held, true]),
        )
      }
    }),
  )
  t.ok(gaps > 50, `${gaps} unfinished compactions`)
})

t.test('the number of deleted rows stays bounded even if the caller never yields to the event loop', async (t) => {
  overrideChecks(t, true, { sliceSteps: 2 })
  const index = indexOf(7)
  for (let i = 0; i < 5_000; i++) {
    index.add(String(i))
    if (i >= 20) index.delete(index.find(String(i - 20)))
  }
  t.ok(index.rowCount <= 17 * 20, `${index.rowCount} rows`)
})

t.test('each operation does a bounded amount of work while an index grows and shrinks', async (t) => {
  overrideChecks(t, false, { sliceSteps: 1 })
  const { at } = Column.prototype
  t.teardown(() => (Column.prototype.at = at))
  let reads = 0
  Column.prototype.at = function (index) {
    reads++
    return at.call(this, index)
  }
  let most = 0
  const counted = (change: () => unknown): void => {
    reads = 0
    change()
    most = Math.max(most, reads)
  }
  const slices = new Slices()
  const index = new KeyIndex(7, { moveRow: () => {}, truncateRows: () => {} }, slices)
  for (let i = 0; i < 20_000; i++) counted(() => index.add(String(i)))
  for (let i = 0; i < 19_000; i++) counted(() => index.delete(index.find(String(i))))
  while (!slices.isIdle) counted(() => slices.run())
  t.ok(most < 300, `${most} reads`)
  t.equal(index.check(), 1_000)
})

t.test('keys are found while rehashes and compactions overlap', async (t) => {
  overrideChecks(t, false, { sliceSteps: 1, maintenanceRows: 8, minDeletedBytes: 0, pageBits: 6 })
  const [random, set, slices] = [seededRandom(1), new Set<string>(), new Slices()]
  const index = new KeyIndex(7, { moveRow: () => {}, truncateRows: () => {} }, slices)
  for (let i = 0; i < 40_000; i++) {
    const key = String(random.below(400))
    assert.equal(index.find(key) >= 0, set.has(key))
    if (random.unit() < (i % 2_000 < 1_000 ? 0.9 : 0.2)) {
      index.add(key)
      set.add(key)
    } else if (set.delete(key)) index.delete(index.find(key))
    if (random.below(2) === 0) slices.run()
    if (i % 50 === 0) index.check()
  }
  t.equal(index.size, set.size)
})
