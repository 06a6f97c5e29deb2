import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { Entry, Kind, type ValueChunk } from '../../../lib/gossip/state/entry.js'
import { copyValue, ValueHeap, valueHeaderBytes, viewValue } from '../../../lib/gossip/state/value-heap.js'
import { assertProperty } from '../../fixtures/holds.js'

const maxChunkBytes = 64 << 10

/** A value heap, with a Map of the same values as a reference. An entry's version is used as its row. */
class Model {
  readonly heap = new ValueHeap()
  readonly values = new Map<Entry, Uint8Array>()
  #next = 0

  put(length: number): Entry {
    const entry = new Entry(Kind.set, '', this.#next++, Infinity)
    const value = new Uint8Array(length + 2).fill(this.#next & 255)
    this.heap.put(entry.version, value, 1, 1 + length)
    this.heap.pointToValue(entry, entry.version)
    this.values.set(entry, value.slice(1, 1 + length))
    return entry
  }

  release(pick: number): void {
    const entry = [...this.values.keys()][pick % this.values.size]
    if (entry === undefined) return
    this.heap.release(entry.version)
    this.values.delete(entry)
    this.heap.pointToValue(entry, entry.version)
    assert.equal(viewValue(entry).length, 0)
  }

  check(): void {
    const chunks = new Set<ValueChunk>()
    let live = 0
    for (const [entry, value] of this.values) {
      this.heap.pointToValue(entry, entry.version)
      assert.deepEqual(viewValue(entry), value)
      if (entry.chunk !== undefined) chunks.add(entry.chunk)
      live += valueHeaderBytes + value.length
    }
    let held = 0
    for (const chunk of chunks) held += chunk.bytes.length
    assert.ok(held <= 2 * live + maxChunkBytes, `${held} bytes are held for ${live}`)
  }
}

t.test('values stay intact as others come and go, and use at most twice their size plus one chunk', async () => {
  const step = fc.record({
    put: fc.boolean(),
    size: fc.oneof(fc.nat(20), fc.nat(200), fc.nat(3_000)),
    pick: fc.nat(),
  })
  assertProperty(
    fc.property(fc.array(step, { maxLength: 150, size: 'max' }), (steps) => {
      const model = new Model()
      for (const { put, size, pick } of steps) {
        if (put || model.values.size === 0) model.put(size)
        else model.release(pick)
      }
      model.check()
    }),
  )
})

t.test('memory is freed after most values are released', async () => {
  for (const stride of [3, 10, 400]) {
    const model = new Model()
    const entries = Array.from({ length: 20_000 }, () => model.put(50))
    entries.forEach((entry, i) => {
      if (i % stride === 0) return
      model.heap.release(entry.version)
      model.values.delete(entry)
    })
    model.check()
  }
})

t.test('a value larger than a chunk gets its own chunk, and small values keep filling the current one', async (t) => {
  const model = new Model()
  const { chunk } = model.put(10)
  const large = model.put(maxChunkBytes + 1)
  const next = model.put(10)
  t.equal(large.chunk?.bytes.length, valueHeaderBytes + maxChunkBytes + 1)
  t.ok(chunk)
  t.equal(next.chunk, chunk)
  model.check()
})

t.test('an empty value takes no memory', async (t) => {
  const model = new Model()
  const entry = model.put(0)
  t.equal(entry.chunk, undefined)
  t.same(viewValue(entry), new Uint8Array(0))
  model.heap.release(entry.version)
})

t.test('releasing a value twice has no effect', async (t) => {
  const model = new Model()
  const [kept, gone] = [model.put(40), model.put(40)]
  model.heap.release(gone.version)
  model.heap.release(gone.version)
  t.equal(kept.chunk?.live, valueHeaderBytes + 40)
})

t.test('copyValue() returns an independent copy', async (t) => {
  const model = new Model()
  const entry = model.put(5)
  const copy = copyValue(entry)
  copy.fill(0)
  t.not(viewValue(entry)[0], 0)
})
