import { counterMax, type Reader } from './bytes.js'
import type { GossipConfig } from './config.js'
import { Kind, timedFlag } from './entry.js'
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
   * Reads the next record of an unsigned log, without checking the text of its key. Throws `Malformed`. Returns false
   * for another kind of record, or an invalid version; the reader is then within that record.
   */
  read(previous: number): boolean {
    const reader = this.#reader
    const head = reader.u8()
    if ((head & ~timedFlag) !== Kind.set) return false
    this.version = previous + reader.varint()
    if (this.version === previous || this.version > counterMax) return false
    this.keyStart = reader.skip(reader.length(this.#limits.maxKeyBytes))
    this.keyEnd = reader.at
    this.leftMs = head === Kind.set ? Infinity : Math.min(reader.varint(), lifetimeMsMax)
    this.valueStart = reader.skip(reader.length(this.#limits.maxValueBytes))
    this.valueEnd = reader.at
    return true
  }
}
