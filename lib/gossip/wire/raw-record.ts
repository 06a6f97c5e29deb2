import { counterMax, type Reader } from './bytes.js'
import type { GossipConfig } from '../config.js'
import { Kind, timedFlag } from '../state/entry.js'
import { lifetimeMsMax } from './records.js'

/**
 * A received record that sets a key, as positions in its message. So it can be stored without a string or an object of
 * its own. One instance serves all records of a delta, and is valid until it reads the next one.
 */
export class RawRecord {
  readonly source: Uint8Array
  version = 0
  keyStart = 0
  keyEnd = 0
  /** The `length` that the key has as a string. */
  keyLength = 0
  /** Remaining lifetime; Infinity: it does not expire. */
  leftMs = Infinity
  valueStart = 0
  valueEnd = 0
  readonly #reader: Reader
  readonly #limits: Pick<GossipConfig, 'maxKeyBytes' | 'maxValueBytes'>

  constructor(reader: Reader, limits: Pick<GossipConfig, 'maxKeyBytes' | 'maxValueBytes'>) {
    this.source = reader.source
    this.#reader = reader
    this.#limits = limits
  }

  /**
   * Reads the next record of an unsigned log. Throws `Malformed`. Returns false for another kind of record, an invalid
   * version, a key that is not UTF-8, or a size over a limit; the reader is then within that record.
   */
  read(previous: number): boolean {
    const reader = this.#reader
    const head = reader.u8()
    if ((head & ~timedFlag) !== Kind.set) return false
    this.version = previous + reader.varint()
    if (this.version === previous || this.version > counterMax) return false
    this.keyStart = reader.skip(reader.length(Infinity))
    this.keyEnd = reader.at
    if (this.keyEnd - this.keyStart > this.#limits.maxKeyBytes) return false
    this.keyLength = stringLength(this.source, this.keyStart, this.keyEnd)
    if (this.keyLength < 0) return false
    this.leftMs = head === Kind.set ? Infinity : Math.min(reader.varint(), lifetimeMsMax)
    this.valueStart = reader.skip(reader.length(Infinity))
    this.valueEnd = reader.at
    return this.valueEnd - this.valueStart <= this.#limits.maxValueBytes
  }

  /** Whether its key belongs to a shared table; see `lib/gossip/state/entry.ts`. */
  get isShared(): boolean {
    const letter = this.source[this.keyStart + 1] as number
    return this.keyLength > 1 && this.source[this.keyStart] === 0 && letter >= 0x41 && letter <= 0x5a
  }
}

/**
 * The length of UTF-8 as a string, or -1 if it is not well-formed (Unicode Standard, table 3-7). That excludes encoded
 * surrogates, which keys may contain: a pair of them would be a second encoding of the same key.
 */
export function stringLength(source: Uint8Array, start: number, end: number): number {
  let length = 0
  for (let at = start; at < end; length++) {
    const lead = source[at++] as number
    if (lead < 0x80) continue
    const last = at + (lead >= 0xf0 ? 2 : lead >= 0xe0 ? 1 : 0)
    if (lead < 0xc2 || lead > 0xf4 || last >= end) return -1
    const second = source[at++] as number
    if (second < (lead === 0xe0 ? 0xa0 : lead === 0xf0 ? 0x90 : 0x80)) return -1
    if (second > (lead === 0xed ? 0x9f : lead === 0xf4 ? 0x8f : 0xbf)) return -1
    while (at <= last) if (((source[at++] as number) & 0xc0) !== 0x80) return -1
    if (lead >= 0xf0) length++
  }
  return length
}
