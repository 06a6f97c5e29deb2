import assert from 'node:assert/strict'
import { isUtf8 } from 'node:buffer'
import fc from 'fast-check'
import t from 'tap'
import { counterMax, decodeText, Malformed, Reader, Writer } from '../../../lib/gossip/wire/bytes.js'
import { defaultConfig } from '../../../lib/gossip/config.js'
import { Entry, Kind, timedFlag } from '../../../lib/gossip/state/entry.js'
import { Expiry } from '../../../lib/gossip/state/expiry.js'
import { KeySpace } from '../../../lib/gossip/state/keyspace.js'
import { stringLength, type RawRecord } from '../../../lib/gossip/wire/raw-record.js'
import { endOfRecords } from '../../../lib/gossip/wire/records.js'
import { holds } from '../../fixtures/holds.js'
import { bytesOf, textOf, Witness } from '../fixtures/members.js'

const limits = { ...defaultConfig, maxKeyBytes: 8, maxValueBytes: 40, maxStateBytes: 400, tombstoneGraceMs: 100 }

/** Records the records of shared tables like changes, and counts the raw ones. */
class Absorber extends Witness {
  count = 0

  override shared(space: KeySpace, record: Entry | RawRecord): void {
    if (record instanceof Entry) return this.changed(space, record)
    const { source, keyStart, keyEnd, valueStart, valueEnd, version } = record
    const value = textOf(source.subarray(valueStart, valueEnd))
    this.reported.push({ kind: 'changed', key: decodeText(source, keyStart, keyEnd), value, version })
    this.count++
  }
}

const rarely = <T>(usual: fc.Arbitrary<T>, ...rare: T[]): fc.Arbitrary<T> =>
  fc.oneof({ arbitrary: usual, weight: 40 }, fc.constantFrom(...rare))

const texts = ['', 'a', 'b', 'c', 'd', 'e', 'eight by', '\0a', '\0Mm\0a', '\0Mm\0b', 'é', '\0é', '键a', '😀']
/** The last emoji again, as two surrogates. */
const splitPair = Uint8Array.of(0xed, 0xa0, 0xbd, 0xed, 0xb8, 0x80)

const record = fc.record({
  kind: fc.constantFrom<number>(Kind.set, Kind.set, Kind.set, Kind.set, Kind.tombstone, 20),
  step: rarely(fc.integer({ min: 1, max: 2 }), 0, counterMax),
  key: rarely(fc.constantFrom(splitPair, ...texts.map(bytesOf)), Uint8Array.of(0xff), bytesOf('nine byte')),
  leftMs: fc.constantFrom(Infinity, Infinity, 0, 1, 50, 2 ** 50),
  value: rarely(fc.string({ maxLength: 40 }), 'x'.repeat(41)),
})

const delta = fc.record({
  records: fc.array(record, { maxLength: 12 }),
  overlap: fc.nat(3),
  missingBytes: rarely(fc.constant(0), 1, 2, 5),
  resyncs: fc.constantFrom(false, false, false, true),
})

type Delta = typeof delta extends fc.Arbitrary<infer T> ? T : never

function encode({ records, missingBytes }: Delta): Uint8Array {
  const writer = new Writer()
  for (const { kind, step, key, leftMs, value } of records) {
    writer.u8(leftMs === Infinity ? kind : kind | timedFlag)
    writer.varint(step)
    writer.bytes(key)
    if (leftMs !== Infinity) writer.varint(leftMs)
    if (kind !== Kind.tombstone) writer.bytes(bytesOf(value))
  }
  writer.u8(endOfRecords)
  writer.truncate(Math.max(0, writer.length - missingBytes))
  return writer.take()
}

/** All that can be seen of a copy after each delta. */
function outcomes(deltas: readonly Delta[], witness: Witness, hasBeenComplete: boolean): unknown[] {
  const expiry = new Expiry()
  const space = new KeySpace('a:1', limits, expiry, witness)
  if (hasBeenComplete) space.finishDelta(0, 0, 0)
  return deltas.map((each, i) => {
    const now = 30 * i
    expiry.run(now)
    if (each.resyncs) space.resync(space.maxVersion)
    let isRefused = false
    try {
      space.readRecords(new Reader(encode(each)), Math.max(0, space.maxVersion - each.overlap), now)
    } catch (error) {
      if (!(error instanceof Malformed)) throw error
      isRefused = true
    }
    const relayed = new Writer()
    space.writeRecords(relayed, 0, 1e6, false, now)
    const { maxVersion, stateBytes, valueCount } = space
    const reported = witness.reported.splice(0)
    return { isRefused, maxVersion, stateBytes, valueCount, reported, keys: space.keys(now), relayed: relayed.take() }
  })
}

t.test('the first copy of a log reads raw records, with the same result as later copies', async (t) => {
  const [first, later] = [new Absorber(), new Absorber()]
  holds(
    fc.property(fc.array(delta, { maxLength: 8 }), (deltas) => {
      assert.deepEqual(outcomes(deltas, first, false), outcomes(deltas, later, true))
    }),
    2_000,
  )
  t.ok(first.count > 250, `${first.count} records were raw`)
  t.equal(later.count, 0)
})

t.test('the length of a key is that of its string, and only well-formed UTF-8 has one', async (t) => {
  // the first and the last byte of each range in UTF-8
  const edges = [
    0, 0x7f, 0x80, 0x8f, 0x90, 0x9f, 0xa0, 0xbf, 0xc0, 0xc1, 0xc2, 0xdf, 0xe0, 0xe1, 0xec, 0xed, 0xee, 0xef, 0xf0, 0xf1,
    0xf3, 0xf4, 0xf5, 0xff,
  ]
  const wrong: number[][] = []
  const extend = (key: number[]): void => {
    // bytes beyond the end of the key must not complete it
    const source = Buffer.from([0xff, ...key, 0x80, 0x80, 0x80])
    const bytes = source.subarray(1, 1 + key.length)
    if (stringLength(source, 1, 1 + key.length) !== (isUtf8(bytes) ? bytes.toString().length : -1)) wrong.push(key)
    if (key.length < 4) for (const byte of edges) extend([...key, byte])
  }
  extend([])
  t.strictSame(wrong.slice(0, 5), [])
})
