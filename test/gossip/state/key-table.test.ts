import assert from 'node:assert/strict'
import t from 'tap'
import { Entry, Kind } from '../../../lib/gossip/state/entry.js'
import { Expiry, type Timer } from '../../../lib/gossip/state/expiry.js'
import { KeyTable } from '../../../lib/gossip/state/key-table.js'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { viewValue } from '../../../lib/gossip/state/value-heap.js'
import { bytesOf, textOf } from '../fixtures/members.js'
import { long } from '../../fixtures/long.js'

const fieldsOf = (entry: Entry) => {
  const { kind, key, version, deadline } = entry
  return { kind, key, version, deadline, value: textOf(viewValue(entry)) }
}

/** A key table, with a Map of the same entries as a reference. */
class Model {
  readonly expiry = new Expiry()
  readonly table: KeyTable = new KeyTable(this.expiry, this, 7, false)
  readonly map = new Map<string, ReturnType<typeof fieldsOf>>()
  version = 0
  /**
   * The version at the last simulated resync. Entries up to this version are unconfirmed, because they haven't been
   * received again.
   */
  resyncedAt = 0

  put(key: string, value: string, deadline: number): void {
    const version = ++this.version
    const kind = value === '' ? Kind.tombstone : Kind.set
    this.table.put(new Entry(kind, key, version, deadline), bytesOf(value), 0, value.length)
    this.map.set(key, { kind, key, version, deadline, value })
  }

  delete(key: string): void {
    const entry = this.table.get(key)
    assert.deepEqual(entry && fieldsOf(entry), this.map.get(key))
    if (entry !== undefined) this.table.delete(entry)
    this.map.delete(key)
  }

  expire(timer: Timer): void {
    const { key } = this.table.getByTimer(timer) as Entry
    assert.equal(timer.deadline, this.map.get(key)?.deadline)
    this.delete(key)
  }

  check(after: number, now: number): void {
    const all = [...this.map.keys()].map((key) => this.table.get(key) as Entry)
    const listed = all
      .filter(({ kind }) => kind === Kind.set)
      .map(({ key, deadline }) => (deadline > now ? key : undefined))
    assert.deepEqual([...this.table.walkKeys(now)], listed)
    assert.deepEqual(this.table.keys(now, ''), listed.filter(Boolean))
    assert.deepEqual(all.map(fieldsOf), [...this.map.values()])
    assert.ok(all.every(({ deadline }) => deadline > now - 16))
    const log = [...this.map.values()].sort((a, b) => a.version - b.version)
    assert.deepEqual(
      [...this.table.unconfirmed()].map(fieldsOf),
      log.filter(({ version }) => version <= this.resyncedAt),
    )
    const next = this.table.after(after)
    for (const each of log) {
      if (each.version > Math.max(after, this.resyncedAt)) assert.deepEqual(fieldsOf(next() as Entry), each)
    }
    assert.equal(next(), undefined)
    const first = this.table.after(after, 'bytes')()
    const key = first?.keyPage && textOf(first.keyPage.subarray(first.keyStart, first.keyEnd))
    assert.equal(key, this.table.after(after)()?.key)
  }
}

long('a table has the same contents as a Map while it grows and shrinks', async (t) => {
  for (const keys of [3, 100, 600]) {
    const random = seededRandom(keys)
    const model = new Model()
    for (let now = 0; now < 30_000; now++) {
      const key = `k${random.below(keys)}`
      const deletedShare = now % 6_000 < 3_000 ? 0.1 : 0.95
      const deadline = random.below(3) === 0 ? now + random.below(2_000) : Infinity
      if (random.unit() < deletedShare) model.delete(key)
      else model.put(key, `${now} `.repeat(random.below(random.below(50) === 0 ? 2_000 : 12)), deadline)
      model.expiry.run(now)
      if (random.below(2_000) === 0) {
        model.table.markAllUnconfirmed()
        model.resyncedAt = model.version
      }
      if (now % 500 === 0) model.check(model.version - random.below(2 * keys), now)
    }
    t.equal(model.table.size, model.map.size)
  }
})

t.test('a value that has been read is not affected by later writes to its key', async (t) => {
  const model = new Model()
  model.put('a', 'first', Infinity)
  const read = viewValue(model.table.get('a') as Entry)
  for (let i = 0; i < 1_000; i++) model.put('a', 'later', Infinity)
  t.equal(textOf(read), 'first')
})

t.test('entries do not expire after the table is closed', async (t) => {
  const model = new Model()
  model.put('a', '1', 100)
  model.table.close()
  model.expiry.run(200)
  t.equal(model.map.size, 1)
})

long('entry versions stay correct in a table with 340,000 keys', async (t) => {
  const { table } = new Model()
  const count = 340_000
  const value = bytesOf('')
  for (let i = 1; i <= count; i++) table.put(new Entry(Kind.set, `k${i}`, i, Infinity), value, 0, 0)
  t.equal(table.get(`k${count}`)?.version, count)
  t.equal(table.after(count - 1)()?.key, `k${count}`)
})

t.test('listing keys visits no tombstones', async (t) => {
  const model = new Model()
  for (let i = 0; i < 5_000; i++) model.put(`key ${i}`, i % 2_000 === 1 ? 'value' : '', Infinity)
  model.table.makeTombstone(model.table.get('key 2001') as Entry)
  t.strictSame([...model.table.walkKeys(0)], ['key 1', 'key 4001'])
  t.strictSame(model.table.keys(0, 'key'), ['key 1', 'key 4001'])
})
