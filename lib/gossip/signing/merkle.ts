import { noBytes, type Reader, type Writer } from '../wire/bytes.js'
import { hashBytes } from './signature-provider.js'

/** The part of `SignatureProvider` that Merkle trees need. */
interface Hasher {
  hash(head: Uint8Array, rest: Uint8Array): Uint8Array
}

/** Domain separation prefixes, which keep a leaf's hash from being mistaken for an inner node's. */
export const leafPrefix = 0
const nodePrefix = 1

/** Returns the number of levels above the leaves in a tree with `count` leaves. */
export function treeDepth(count: number): number {
  return 32 - Math.clz32(count - 1)
}

/**
 * Counts the levels below `depth` at which this leaf's path has a sibling. The last node of a level might not have one.
 */
export function countSiblingsBelow(depth: number, index: number, count: number): number {
  let siblings = 0
  for (let level = 0; level < depth; level++) siblings += Number(hasSibling(level, index, count))
  return siblings
}

function hasSibling(level: number, index: number, count: number): boolean {
  return ((index >> level) ^ 1) << level < count
}

/** A Merkle tree (CRYPTO 1987). A node without a sibling moves up unchanged. */
export class MerkleTree {
  /** The hashes at each level, from the leaves to the root. */
  readonly #levels: (readonly Uint8Array[])[] = []

  constructor(leaves: readonly Uint8Array[], hasher: Hasher) {
    let level = leaves
    this.#levels.push(level)
    while (level.length > 1) {
      const above: Uint8Array[] = []
      for (let i = 0; i < level.length; i += 2) {
        const [left, right] = [level[i] as Uint8Array, level[i + 1]]
        above.push(right === undefined ? left : hashPair(left, right, hasher))
      }
      this.#levels.push((level = above))
    }
  }

  get root(): Uint8Array {
    return this.#levels.at(-1)?.[0] as Uint8Array
  }

  /** Audit path of a leaf: the siblings on the way to the root, lowest first. */
  siblings(index: number): Uint8Array[] {
    const siblings: Uint8Array[] = []
    for (let level = 0; level < this.#levels.length - 1; level++) {
      const sibling = this.#levels[level]?.[(index >> level) ^ 1]
      if (sibling !== undefined) siblings.push(sibling)
    }
    return siblings
  }
}

/**
 * Encodes and verifies the audit paths of several leaves of one tree, in ascending order. Each path omits the hashes
 * that follow from the previous one, so most leaves need one hash or none.
 */
export class AuditPaths {
  readonly count: number
  /** The index of the previous leaf, or -1 if there is none. */
  #previousLeafIndex = -1
  /** Nodes on the path of the previous leaf, and their siblings, by level. */
  readonly #nodes: Uint8Array[] = []
  readonly #siblings: (Uint8Array | undefined)[] = []

  constructor(count: number) {
    this.count = count
  }

  /** Whether no leaf has been handled yet. */
  get isAtFirstLeaf(): boolean {
    return this.#previousLeafIndex < 0
  }

  /**
   * Returns how many hashes of a leaf's audit path are sent, which excludes those that follow from the previous leaf.
   */
  countHashesForLeaf(index: number): number {
    return countSiblingsBelow(
      this.isAtFirstLeaf ? treeDepth(this.count) : this.#getJoinLevel(index) - 1,
      index,
      this.count,
    )
  }

  /**
   * Writes the hashes of a leaf's audit path that the reader doesn't know yet. The full path is in `source`, at offset
   * `start`.
   */
  write(writer: Writer, index: number, source: Uint8Array, start: number): void {
    writer.raw(source, start, start + this.countHashesForLeaf(index) * hashBytes)
    this.#previousLeafIndex = index
  }

  /** Skips the hashes sent for a leaf. */
  skip(reader: Reader, index: number): void {
    reader.skip(this.countHashesForLeaf(index) * hashBytes)
    this.#previousLeafIndex = index
  }

  /**
   * Reads a leaf's hashes and computes the path to the root. The caller must verify `root` after the first leaf. For
   * later leaves, false means that the leaf is not in the same tree.
   */
  read(reader: Reader, index: number, leaf: Uint8Array, hasher: Hasher): boolean {
    const isFirst = this.isAtFirstLeaf
    const joinLevel = isFirst ? treeDepth(this.count) : this.#getJoinLevel(index)
    const neighbor = isFirst ? undefined : this.#nodes[joinLevel - 1]
    let node = leaf
    for (let level = 0; level < joinLevel; level++) {
      this.#nodes[level] = node
      let sibling: Uint8Array | undefined
      if (neighbor !== undefined && level === joinLevel - 1) sibling = neighbor
      else if (hasSibling(level, index, this.count)) {
        const at = reader.skip(hashBytes)
        sibling = reader.source.slice(at, at + hashBytes)
      }
      this.#siblings[level] = sibling
      if (sibling !== undefined)
        node = (index >> level) & 1 ? hashPair(sibling, node, hasher) : hashPair(node, sibling, hasher)
    }
    this.#previousLeafIndex = index
    if (!isFirst) return areEqual(node, this.#nodes[joinLevel] as Uint8Array)
    this.#nodes[joinLevel] = node
    return true
  }

  /** The computed root. */
  get root(): Uint8Array {
    return this.#nodes[treeDepth(this.count)] as Uint8Array
  }

  /** Audit path of the last leaf, lowest hash first. */
  get siblings(): Uint8Array[] {
    const depth = treeDepth(this.count)
    return this.#siblings.slice(0, depth).filter((sibling) => sibling !== undefined)
  }

  /** Level at which the path of a leaf joins the path of the previous one. */
  #getJoinLevel(index: number): number {
    return treeDepth((this.#previousLeafIndex ^ index) + 1)
  }
}

const pairBuffer = new Uint8Array(1 + 2 * hashBytes)

function hashPair(left: Uint8Array, right: Uint8Array, hasher: Hasher): Uint8Array {
  pairBuffer[0] = nodePrefix
  pairBuffer.set(left, 1)
  pairBuffer.set(right, 1 + hashBytes)
  return hasher.hash(pairBuffer, noBytes)
}

export function areEqual(a: Uint8Array, b: Uint8Array): boolean {
  if (a.length !== b.length) return false
  for (let i = 0; i < a.length; i++) if (a[i] !== b[i]) return false
  return true
}
