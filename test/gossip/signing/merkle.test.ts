import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { Reader, Writer } from '../../../lib/gossip/wire/bytes.js'
import {
  areEqual,
  AuditPaths,
  treeDepth,
  leafPrefix,
  MerkleTree,
  countSiblingsBelow,
} from '../../../lib/gossip/signing/merkle.js'
import { hashBytes } from '../../../lib/gossip/signing/signature-provider.js'
import { VirtualSignatureProvider } from '../../../simulation/peers/signature-provider.js'
import { assertProperty } from '../../fixtures/holds.js'

const provider = new VirtualSignatureProvider('tree')
const leafOf = (i: number): Uint8Array => provider.hash(Uint8Array.of(0, i & 255, i >> 8), new Uint8Array(0))

/** Generates a tree size of up to 256 leaves, and some of its leaf indices in ascending order. */
const some = fc
  .integer({ min: 1, max: 256 })
  .chain((count) => fc.tuple(fc.constant(count), fc.uniqueArray(fc.nat(count - 1), { minLength: 1, maxLength: 40 })))
  .map(([count, picked]) => ({ count, picked: picked.sort((a, b) => a - b) }))

function written(count: number, picked: readonly number[]): { bytes: Uint8Array; tree: MerkleTree } {
  const tree = new MerkleTree(
    Array.from({ length: count }, (_, i) => leafOf(i)),
    provider,
  )
  const paths = new AuditPaths(count)
  const writer = new Writer()
  for (const index of picked) paths.write(writer, index, Buffer.concat(tree.siblings(index)), 0)
  return { bytes: writer.take(), tree }
}

t.test('the audit paths of any set of leaves lead to the root and can be fully reconstructed', async () => {
  assertProperty(
    fc.property(some, ({ count, picked }) => {
      const { bytes, tree } = written(count, picked)
      const reader = new Reader(bytes)
      const paths = new AuditPaths(count)
      for (const index of picked) {
        assert.ok(paths.read(reader, index, leafOf(index), provider))
        assert.ok(areEqual(paths.root, tree.root))
        assert.deepEqual(paths.siblings, tree.siblings(index))
        assert.equal(paths.siblings.length, countSiblingsBelow(treeDepth(count), index, count))
      }
      assert.equal(reader.left, 0)
      const passing = new Reader(bytes)
      const passed = new AuditPaths(count)
      for (const index of picked) passed.skip(passing, index)
      assert.equal(passing.left, 0)
    }),
  )
})

t.test('a modified leaf or sibling produces a different root', async () => {
  assertProperty(
    fc.property(some, fc.nat(), fc.nat(), ({ count, picked }, which, where) => {
      const { bytes, tree } = written(count, picked)
      const forged = which % picked.length
      const isLed = (wire: Uint8Array, leaf: (i: number) => Uint8Array): boolean => {
        const reader = new Reader(wire)
        const paths = new AuditPaths(count)
        return picked.every((index, i) => {
          return paths.read(reader, index, leaf(i), provider) && areEqual(paths.root, tree.root)
        })
      }
      const right = (i: number): Uint8Array => leafOf(picked[i] as number)
      assert.ok(isLed(bytes, right))
      assert.ok(!isLed(bytes, (i) => (i === forged ? leafOf(1_000) : right(i))))
      if (bytes.length === 0) return
      const changed = bytes.slice()
      const at = where % bytes.length
      changed[at] = (changed[at] as number) ^ 1
      assert.ok(!isLed(changed, right))
    }),
  )
})

t.test('inner nodes are hashed with a separate prefix, so they cannot be mistaken for leaves', async (t) => {
  const leaves = [leafOf(0), leafOf(1)] as const
  const { root } = new MerkleTree(leaves, provider)
  t.same(root, provider.hash(Buffer.concat([Uint8Array.of(1), ...leaves]), new Uint8Array(0)))
  t.not(leafPrefix, 1)
})

t.test('the audit paths of consecutive leaves take about one hash per leaf', async (t) => {
  const { bytes } = written(
    256,
    Array.from({ length: 256 }, (_, i) => i),
  )
  t.ok(bytes.length <= 256 * hashBytes)
  t.equal(written(1, [0]).bytes.length, 0)
  t.equal(written(256, [77]).bytes.length, 8 * hashBytes)
})
