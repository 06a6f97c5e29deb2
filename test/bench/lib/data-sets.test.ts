import t from 'tap'
import { installedManifests, repeatToSize } from '../../../bench/lib/data-sets.js'
import { toJsonLine } from '../../../bench/lib/entries.js'

const manifests = installedManifests()

t.test('installedManifests() returns the same shuffled order every time', async (t) => {
  const keys = manifests.map(([key]) => key)
  const again = installedManifests().map(([key]) => key)
  t.strictSame(again, keys)
  t.notSame(keys, keys.toSorted())
})

t.test('repeatToSize() repeats a list in order, with unique keys, until it reaches the requested size', async (t) => {
  const entries = repeatToSize(manifests, 3e6)
  const bytesOf = (count: number) => Buffer.byteLength(entries.slice(0, count).map(toJsonLine).join(''))
  t.ok(bytesOf(entries.length - 1) < 3e6 && bytesOf(entries.length) >= 3e6)
  t.equal(new Set(entries.map(([key]) => key)).size, entries.length)
  t.ok(entries.every(([, value], i) => value === manifests[i % manifests.length][1]))
})

t.test('repeatToSize() rejects a list that is smaller than 256 KiB', async (t) => {
  t.throws(() => repeatToSize([['a', 1]], 1e6), { message: 'the list must have at least 262144 bytes, got 4' })
})
