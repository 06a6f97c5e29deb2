import { Malformed, type Reader, type Writer } from '../wire/bytes.js'
import { Column } from '../state/columns.js'

/** Each key is assigned to a bucket by the highest bits of its hash. Every 64 buckets form a group. */
export const bucketCount = 4_096
const groupSize = 64
const groupCount = bucketCount / groupSize

/** Like `mix32`, but signed. V8 would allocate a heap number for each large unsigned result. */
export function mixSigned(hash: number): number {
  const first = Math.imul(hash ^ (hash >>> 16), 0x85ebca6b)
  const second = Math.imul(first ^ (first >>> 13), 0xc2b2ae35)
  return second ^ (second >>> 16)
}

export function bucketOf(keyHash: number): number {
  return keyHash >>> 20
}

/** A set of checksum buckets, stored as one bit each. */
export class BucketSet {
  readonly bits: Uint8Array

  constructor(bits: Uint8Array = new Uint8Array(bucketCount / 8)) {
    this.bits = bits
  }

  get isEmpty(): boolean {
    return this.bits.every((byte) => byte === 0)
  }

  has(bucket: number): boolean {
    return (((this.bits[bucket >> 3] as number) >> (bucket & 7)) & 1) === 1
  }

  /** Splits the set into its first `count` buckets and the rest. */
  split(count: number): [BucketSet, BucketSet] {
    const [first, rest] = [new BucketSet(), new BucketSet()]
    for (let bucket = 0, taken = 0; bucket < bucketCount; bucket++) {
      if (this.has(bucket)) (taken++ < count ? first : rest).add(bucket)
    }
    return [first, rest]
  }

  add(bucket: number): void {
    ;(this.bits[bucket >> 3] as number) |= 1 << (bucket & 7)
  }
}

/**
 * The checksums of all tables, overall, per group and per bucket. Each is the sum of its entries' hashes
 * (fingerprints), so peers with equal checksums have the same entries.
 *
 * Values and deletions are summed separately. Peers forget deletions at different times, so most comparisons use only
 * the values. These still reveal any missed deletion that matters, because the value that it should have removed is
 * still there. A **deep** comparison also includes the deletions.
 */
export class Checksums {
  #values = 0
  #deletions = 0
  /** The checksum of each bucket's values, followed by the checksum of each bucket's deletions. */
  readonly #cells = new Column(0)

  get values(): number {
    return this.#values >>> 0
  }

  /** The checksum of all values and deletions, or 0 if there are none. */
  get withDeletions(): number {
    return (this.#values + mixSigned(this.#deletions)) >>> 0
  }

  update(keyHash: number, fingerprint: number, isDeletion: boolean, sign: 1 | -1): void {
    const term = Math.imul(sign, fingerprint)
    this.#cells.add((isDeletion ? bucketCount : 0) + bucketOf(keyHash), term)
    if (isDeletion) this.#deletions = (this.#deletions + term) | 0
    else this.#values = (this.#values + term) | 0
  }

  #getBucketSum(bucket: number, lane: number): number {
    return this.#cells.at(lane * bucketCount + bucket)
  }

  #getGroupSum(group: number, lane: number): number {
    let sum = 0
    for (let i = 0; i < groupSize; i++) sum += this.#getBucketSum(group * groupSize + i, lane)
    return sum >>> 0
  }

  writeGroups(writer: Writer, isDeep: boolean): void {
    writer.u8(Number(isDeep))
    for (let group = 0; group < groupCount; group++) {
      for (const lane of getLaneIndexes(isDeep)) writer.u32(this.#getGroupSum(group, lane))
    }
  }

  /** Reads another peer's group checksums, and writes the bucket checksums of the groups that differ. */
  writeDifferingBuckets(reader: Reader, writer: Writer): void {
    const isDeep = reader.u8() === 1
    for (let group = 0; group < groupCount; group++) {
      const differing = getLaneIndexes(isDeep).filter((lane) => reader.u32() !== this.#getGroupSum(group, lane))
      if (differing.length === 0) continue
      writer.u8(group)
      for (let i = 0; i < groupSize; i++) {
        for (const lane of getLaneIndexes(isDeep)) writer.u32(this.#getBucketSum(group * groupSize + i, lane))
      }
    }
  }

  /**
   * Reads another peer's bucket checksums, as written by `writeDifferingBuckets`. Returns the buckets whose checksums
   * differ from the local ones.
   */
  compareBuckets(reader: Reader, isDeep: boolean): BucketSet {
    const buckets = new BucketSet()
    while (reader.left > 0) {
      const group = reader.u8()
      if (group >= groupCount) throw new Malformed('over the limit', 'size')
      for (let bucket = group * groupSize; bucket < (group + 1) * groupSize; bucket++) {
        for (const lane of getLaneIndexes(isDeep))
          if (reader.u32() !== this.#getBucketSum(bucket, lane)) buckets.add(bucket)
      }
    }
    return buckets
  }
}

function getLaneIndexes(isDeep: boolean): readonly number[] {
  return isDeep ? [0, 1] : [0]
}
