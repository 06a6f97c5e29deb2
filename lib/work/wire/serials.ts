import { assert, checkAfterChange } from '../../common/pure/checks.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'

/** An item that can be stored in a {@link SerialTable}. */
export interface HasSerial {
  readonly serial: number
}

/** The maximum number of slots that the table can grow to in order to resolve a collision. */
const maxSlots = 1 << 20

/**
 * A table of calls, keyed by their 32-bit serial numbers. The low bits of a serial number are its slot index, so
 * {@link next} skips numbers whose slot is taken.
 *
 * A `Map` would be more expensive, because it keeps replacing its internal hash table as entries are added and removed.
 * Each old hash table references its replacement, which keeps that table and all the calls it contained from being
 * garbage collected early.
 */
export class SerialTable<T extends HasSerial> {
  size = 0
  changesUntilCheck = 0
  #slots: (T | undefined)[] = emptySlots(thresholds.minSerialSlots)

  get(serial: number): T | undefined {
    const item = this.#slots[serial & (this.#slots.length - 1)]
    return item?.serial === serial ? item : undefined
  }

  /** Returns the next serial after `last` whose slot is free. */
  next(last: number): number {
    if (this.size * 2 >= this.#slots.length) this.#resize(this.#slots.length * 2)
    let serial = last
    do serial = (serial + 1) >>> 0
    while (this.#slots[serial & (this.#slots.length - 1)] !== undefined)
    return serial
  }

  /** Adds an item. Returns false if no slot is available, which never happens for serials from {@link next}. */
  add(item: T): boolean {
    let { length } = this.#slots
    while (this.#slots[item.serial & (length - 1)] !== undefined) {
      length *= 2
      if (length > maxSlots || this.get(item.serial) !== undefined) return false
      this.#resize(length)
    }
    this.#slots[item.serial & (length - 1)] = item
    this.size++
    checkAfterChange(this)
    return true
  }

  delete(item: T): void {
    if (this.get(item.serial) !== item) return
    this.#slots[item.serial & (this.#slots.length - 1)] = undefined
    this.size--
    const { minSerialSlots } = thresholds
    if (this.size === 0 && this.#slots.length > 64 * minSerialSlots) this.#slots = emptySlots(minSerialSlots)
    checkAfterChange(this)
  }

  /** Returns the items as a new array. */
  values(): T[] {
    return this.size === 0 ? [] : this.#slots.filter((item) => item !== undefined)
  }

  /** Asserts the table's invariants; see `SelfChecking`. */
  check(): number {
    const { length } = this.#slots
    const items = this.#slots.filter((item) => item !== undefined)
    assert(length > 0 && (length & (length - 1)) === 0, 'the number of slots is a power of two')
    assert(
      items.every((item) => this.get(item.serial) === item),
      'each item is found by its serial',
    )
    assert(items.length === this.size, 'a table counts its items')
    return length
  }

  /**
   * Moves the items to a larger table. This can't cause collisions, because items that were in different slots stay in
   * different slots.
   */
  #resize(length: number): void {
    thresholdHits.minSerialSlots++
    const slots = emptySlots<T>(length)
    for (const item of this.#slots) if (item !== undefined) slots[item.serial & (length - 1)] = item
    this.#slots = slots
  }
}

function emptySlots<T>(length: number): (T | undefined)[] {
  return Array.from({ length }, () => undefined)
}
