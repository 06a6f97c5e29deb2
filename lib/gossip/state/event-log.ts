import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { copyBytes } from '../wire/bytes.js'
import { assert, checkAfterChange } from '../../common/pure/checks.js'
import { Column, FloatColumn } from './columns.js'
import { entryOverheadBytes } from '../config.js'
import { Entry, type Kind, type ValueChunk } from './entry.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'
import { createChunk } from './value-heap.js'

/**
 * Each event occupies `cellsPerEvent` cells in {@link EventBlock.numbers}, and as many in {@link EventBlock.locations}.
 * `fieldIndex` is the index of each field within those cells.
 */
const fieldIndex = { version: 0, deadline: 1, sequence: 2, kind: 0, offset: 1, length: 2 } as const
const cellsPerEvent = 3
/** The kind value that marks a dropped event. */
const droppedKind = 0xff

const minBlockBytes = 128
/**
 * A block is compacted if its events account for less than this fraction of its memory, so that `maxEventBytes` also
 * bounds actual memory use.
 */
const minBlockUtilization = 3 / 4
/** A block is also compacted if less than this fraction of its events are still live. */
const minLiveFraction = 1 / 4

/** A run of consecutive events, stored in columns. */
interface EventBlock {
  readonly keys: string[]
  /** Version, deadline and sequence number of each event. */
  readonly numbers: FloatColumn
  /** The kind of each event, and the offset and length of its value. */
  readonly locations: Column
  /** The buffer that contains the values. `chunk.live` is the total size of the values that haven't been dropped. */
  chunk: ValueChunk
  /** Whether `chunk` is the buffer of a received message rather than a copy. */
  readonly usesMessageBuffer: boolean
  /** The index of the first event that may still be live. */
  head: number
  /** The number of live events. */
  count: number
  /** No event expires before this time. */
  dueAt: number
}

/**
 * The events and membership messages of one log, in version order.
 *
 * Events are numerous and live for several seconds. If each were an object, the garbage collector would copy it twice,
 * which takes longer than delivering it. They are therefore stored in columns, and an {@link Entry} is created on each
 * read.
 */
export class EventLog {
  /** The total size of all events, as counted toward `maxEventBytes`. */
  bytes = 0
  changesUntilCheck = 0
  /** The blocks, oldest first. None of them is empty. */
  #blocks: EventBlock[] = []
  #valueBytes = 0
  readonly #signed: boolean

  /** If `signed` is set, every value ends with a proof; see `lib/gossip/signing/log-signature.ts`. */
  constructor(signed = false) {
    this.#signed = signed
  }

  /** Appends an event. Copies its value, and points the entry to the copy. */
  append(entry: Entry, value: BorrowedBytes, start: number, end: number): void {
    this.#appendCopy(entry, value, start, end)
    checkAfterChange(this)
  }

  #appendCopy(entry: Entry, value: BorrowedBytes, start: number, end: number): void {
    const block = this.#getWritableBlock(end - start)
    const offset = block.chunk.used
    copyBytes(value, start, end, block.chunk.bytes, offset)
    block.chunk.used += end - start
    this.#addToBlock(block, entry, offset, end - start)
  }

  /**
   * Like `append`, but for a value in a received message. The log might keep the message's buffer instead of copying
   * the value.
   */
  appendReceived(entry: Entry, message: Uint8Array, start: number, end: number): void {
    if (message.length < thresholds.minSharedBytes || this.#signed) return this.append(entry, message, start, end)
    let block = this.#blocks[this.#blocks.length - 1]
    if (block?.chunk.bytes !== message) {
      thresholdHits.minSharedBytes++
      block = this.#startBlock(message, 'message')
    }
    this.#addToBlock(block, entry, start, end - start)
    checkAfterChange(this)
  }

  /**
   * Call this after appending a message's events. If they use less than `minBlockUtilization` of its buffer, they are
   * copied so that the buffer can be freed.
   */
  endMessage(): void {
    const block = this.#blocks[this.#blocks.length - 1]
    if (block?.usesMessageBuffer !== true || !isSparse(block)) return
    this.#blocks.pop()
    for (let i = block.head; i < block.keys.length; i++) {
      const entry = entryAt(block, i)
      if (entry === undefined) continue
      const { key, offset, length } = entry
      this.bytes -= entryOverheadBytes + key.length + length
      this.#valueBytes -= length
      this.#appendCopy(entry, block.chunk.bytes, offset, offset + length)
    }
    checkAfterChange(this)
  }

  /**
   * Drops the oldest events until the total size is at most `maxBytes`. Never drops the newest event, or an event with
   * a higher version than `version`.
   */
  dropOldest(maxBytes: number, version = Infinity): void {
    while (this.bytes > maxBytes) {
      const block = this.#blocks[0] as EventBlock
      if (block.count === 1 && this.#blocks.length === 1) return
      if (block.numbers.at(block.head * cellsPerEvent + fieldIndex.version) > version) return
      this.#dropEvent(block, block.head)
      if (block.count === 0) this.#blocks.shift()
    }
  }

  /** Drops all expired events. Returns when the next one expires, or Infinity. */
  expire(now: number): number {
    let next = Infinity
    for (let i = this.#blocks.length - 1; i >= 0; i--) {
      const block = this.#blocks[i] as EventBlock
      if (block.dueAt <= now) {
        this.#dropExpiredInBlock(block, now)
        if (block.count === 0) this.#blocks.splice(i, 1)
        else if (i < this.#blocks.length - 1) this.#compactIfSparse(i)
      }
      if (block.count > 0) next = Math.min(next, block.dueAt)
    }
    checkAfterChange(this)
    return next
  }

  /** Replaces the value of an event, unless it was dropped. */
  replaceValue(version: number, value: BorrowedBytes): void {
    const { block, index } = this.#findFirstAfter(version - 1)
    const at = index * cellsPerEvent
    if (block === undefined || block.numbers.at(at + fieldIndex.version) !== version) return
    if (block.locations.at(at + fieldIndex.kind) === droppedKind) return
    const growth = value.length - block.locations.at(at + fieldIndex.length)
    reserve(block, value.length)
    const { chunk } = block
    block.locations.set(at + fieldIndex.offset, chunk.used)
    block.locations.set(at + fieldIndex.length, value.length)
    chunk.bytes.set(value, chunk.used)
    chunk.used += value.length
    chunk.live += growth
    this.#valueBytes += growth
    this.bytes += growth
  }

  /** Returns a function that yields the next event after `version` on each call, and undefined at the end. */
  after(version: number): () => Entry | undefined {
    let { block, index, at } = this.#findFirstAfter(version)
    return () => {
      while (block !== undefined) {
        while (index < block.keys.length) {
          const entry = entryAt(block, index++)
          if (entry !== undefined) return entry
        }
        block = this.#blocks[++at]
        index = block?.head ?? 0
      }
      return undefined
    }
  }

  /** Returns all entries whose kind is between `minKind` and `maxKind`, inclusive. */
  getEntriesByKind(minKind: Kind, maxKind: Kind): Entry[] {
    const found: Entry[] = []
    for (const block of this.#blocks) {
      for (let i = block.head; i < block.keys.length; i++) {
        const kind = block.locations.at(i * cellsPerEvent + fieldIndex.kind)
        if (kind >= minKind && kind <= maxKind) found.push(entryAt(block, i) as Entry)
      }
    }
    return found
  }

  /** Verifies the invariants in self-check mode; see `SelfChecking`. */
  check(): number {
    const total = { events: 0, bytes: 0, valueBytes: 0 }
    let previous = 0
    for (const { keys, numbers, locations, chunk, head, count, dueAt } of this.#blocks) {
      let found = 0
      let live = 0
      for (let i = 0, at = 0; i < keys.length; i++, at += cellsPerEvent) {
        assert(numbers.at(at + fieldIndex.version) > previous, 'the versions of events rise')
        previous = numbers.at(at + fieldIndex.version)
        if (locations.at(at + fieldIndex.kind) === droppedKind) continue
        const length = locations.at(at + fieldIndex.length)
        assert(locations.at(at + fieldIndex.offset) + length <= chunk.bytes.length, 'an event lies within its block')
        assert(i >= head && numbers.at(at + fieldIndex.deadline) >= dueAt, 'a block knows its first and its next event')
        found++
        live += length
        total.bytes += entryOverheadBytes + (keys[i] as string).length + length
      }
      assert(found > 0 && found === count && live === chunk.live, 'a block counts its events, and has some')
      total.events += keys.length
      total.valueBytes += live
    }
    assert(total.bytes === this.bytes && total.valueBytes === this.#valueBytes, 'a log counts its events')
    return total.events
  }

  #addToBlock(block: EventBlock, entry: Entry, offset: number, length: number): void {
    append(block, entry, offset, length)
    this.#valueBytes += length
    this.bytes += entryOverheadBytes + entry.key.length + length
    pointToValue(entry, block.chunk, offset, length)
  }

  /** Returns the newest block if a value of this length fits in it, or starts a new block. */
  #getWritableBlock(length: number): EventBlock {
    const block = this.#blocks[this.#blocks.length - 1]
    const { maxBlockEvents, maxBlockBytes } = thresholds
    if (block !== undefined && !block.usesMessageBuffer) {
      if (block.keys.length >= maxBlockEvents) thresholdHits.maxBlockEvents++
      else if (block.chunk.used + length > maxBlockBytes) thresholdHits.maxBlockBytes++
      else {
        reserve(block, length)
        return block
      }
    }
    const size = Math.min(maxBlockBytes, Math.max(minBlockBytes, this.#valueBytes))
    return this.#startBlock(new Uint8Array(Math.max(length, size)), 'own')
  }

  #startBlock(bytes: Uint8Array, memory: 'message' | 'own'): EventBlock {
    // The blocks of a log usually have similar numbers of events, so size the new block like the previous one.
    const count = this.#blocks[this.#blocks.length - 1]?.keys.length ?? 1
    const block = this.#newBlock(bytes, memory, count)
    // Check the previous block now, because a block is never compacted while it is the newest one.
    if (this.#blocks.push(block) > 1) this.#compactIfSparse(this.#blocks.length - 2)
    return block
  }

  #newBlock(bytes: Uint8Array, memory: 'message' | 'own', capacity: number): EventBlock {
    const chunk = createChunk(bytes, this.#signed)
    const numbers = new FloatColumn(capacity * cellsPerEvent)
    const locations = new Column(capacity * cellsPerEvent)
    return {
      keys: [],
      numbers,
      locations,
      chunk,
      usesMessageBuffer: memory === 'message',
      head: 0,
      count: 0,
      dueAt: Infinity,
    }
  }

  #dropExpiredInBlock(block: EventBlock, now: number): void {
    const { numbers, locations, keys } = block
    let dueAt = Infinity
    for (let i = block.head; i < keys.length; i++) {
      if (locations.at(i * cellsPerEvent + fieldIndex.kind) === droppedKind) continue
      const deadline = numbers.at(i * cellsPerEvent + fieldIndex.deadline)
      if (deadline <= now) this.#dropEvent(block, i)
      else if (deadline < dueAt) dueAt = deadline
    }
    block.dueAt = dueAt
  }

  #dropEvent(block: EventBlock, index: number): void {
    const { locations, keys, chunk } = block
    const length = locations.at(index * cellsPerEvent + fieldIndex.length)
    locations.set(index * cellsPerEvent + fieldIndex.kind, droppedKind)
    this.bytes -= entryOverheadBytes + (keys[index] as string).length + length
    this.#valueBytes -= length
    chunk.live -= length
    block.count--
    while (block.head < keys.length && locations.at(block.head * cellsPerEvent + fieldIndex.kind) === droppedKind)
      block.head++
  }

  /**
   * Copies a block's live events to a buffer of the exact size, if the block is below `minBlockUtilization` or
   * `minLiveFraction`.
   */
  #compactIfSparse(at: number): void {
    const block = this.#blocks[at] as EventBlock
    const { chunk, keys } = block
    if (!isSparse(block) && block.count >= keys.length * minLiveFraction) return
    const copy = this.#newBlock(new Uint8Array(chunk.live), 'own', block.count)
    for (let i = block.head; i < keys.length; i++) {
      const entry = entryAt(block, i)
      if (entry === undefined) continue
      const { offset, length } = entry
      copyBytes(chunk.bytes, offset, offset + length, copy.chunk.bytes, copy.chunk.used)
      append(copy, entry, copy.chunk.used, length)
      copy.chunk.used += length
    }
    this.#blocks[at] = copy
  }

  /**
   * Locates the first event after `version`, even if that event has been dropped. If there is none, returns the end of
   * the log.
   */
  #findFirstAfter(version: number): { block: EventBlock | undefined; index: number; at: number } {
    let at = this.#blocks.length - 1
    // Most callers ask for the newest events.
    while (at > 0 && (this.#blocks[at] as EventBlock).numbers.at(fieldIndex.version) > version) at--
    const block = this.#blocks[at]
    if (block === undefined) return { block, index: 0, at }
    let low = block.head
    let high = block.keys.length
    while (low < high) {
      const middle = (low + high) >> 1
      if (block.numbers.at(middle * cellsPerEvent + fieldIndex.version) <= version) low = middle + 1
      else high = middle
    }
    const next = low === block.keys.length ? this.#blocks[at + 1] : undefined
    return next === undefined ? { block, index: low, at } : { block: next, index: next.head, at: at + 1 }
  }
}

/** Whether a block uses much more memory than its events count toward `maxEventBytes`. */
function isSparse({ chunk, count }: EventBlock): boolean {
  const counted = chunk.live + count * entryOverheadBytes
  return counted < chunk.buffer.byteLength * minBlockUtilization && chunk.bytes.length > minBlockBytes
}

/** Appends an event whose value is already in the block's buffer. */
function append(block: EventBlock, entry: Entry, offset: number, length: number): void {
  const at = block.keys.push(entry.key) * cellsPerEvent - cellsPerEvent
  const { numbers, locations } = block
  numbers.set(at + fieldIndex.version, entry.version)
  locations.set(at + fieldIndex.kind, entry.kind)
  numbers.set(at + fieldIndex.deadline, entry.deadline)
  numbers.set(at + fieldIndex.sequence, entry.sequence)
  locations.set(at + fieldIndex.offset, offset)
  locations.set(at + fieldIndex.length, length)
  block.chunk.live += length
  block.count++
  if (entry.deadline < block.dueAt) block.dueAt = entry.deadline
}

/** Grows the block's buffer if a value doesn't fit. Entries that were already read keep pointing to the old buffer. */
function reserve(block: EventBlock, length: number): void {
  const { chunk } = block
  const needed = chunk.used + length
  if (needed <= chunk.bytes.length) return
  const bytes = new Uint8Array(Math.max(needed, chunk.bytes.length * 2))
  bytes.set(chunk.bytes.subarray(0, chunk.used))
  block.chunk = Object.assign(createChunk(bytes, chunk.signed), { used: chunk.used, live: chunk.live })
}

/** Creates an `Entry` for the event at an index, or returns undefined if that event was dropped. */
function entryAt(block: EventBlock, index: number): Entry | undefined {
  const { numbers, locations, keys, chunk } = block
  const at = index * cellsPerEvent
  const kind = locations.at(at + fieldIndex.kind)
  if (kind === droppedKind) return undefined
  const version = numbers.at(at + fieldIndex.version)
  const entry = new Entry(kind as Kind, keys[index] as string, version, numbers.at(at + fieldIndex.deadline))
  entry.sequence = numbers.at(at + fieldIndex.sequence)
  pointToValue(entry, chunk, locations.at(at + fieldIndex.offset), locations.at(at + fieldIndex.length))
  return entry
}

function pointToValue(entry: Entry, chunk: ValueChunk, offset: number, length: number): void {
  entry.chunk = length === 0 ? undefined : chunk
  entry.offset = offset
  entry.length = length
}
