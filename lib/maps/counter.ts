import { EventEmitter } from 'node:events'
import { invalidArgument } from '../common/arguments.js'
import { recordHeaderBytes } from '../gossip/tables/record.js'
import type { Table } from '../gossip/tables/table.js'
import { encodeValue } from '../common/codec/values.js'
import { afterListenerChange, type Handle, type HandleCache } from './handles.js'
import { defineInspect } from './printing.js'
import { shareAt, maxShareBytes, maxShares } from './counter-totals.js'
import type { SharedTables } from './shared-tables.js'

/** The events emitted by a {@link Counter}. */
export interface CounterEvents {
  /** Emitted when the counter's value changes. Changes that arrive together produce a single event. */
  change: [value: number]
}

/**
 * A counter shared by all peers. Each peer increments its own share of the total, so concurrent increments never
 * overwrite each other. Create one with {@link Telepathine.counter}.
 */
export class Counter extends EventEmitter<CounterEvents> {
  /** The counter's name. */
  readonly name: string
  readonly #shared: SharedTables
  readonly #handles: Pick<HandleCache<Handle>, 'updateRetention'>
  /** The counter's table, or undefined while it has no entries. */
  #table: Table | undefined
  /** The cached sum, and the table's `changes` when it was computed. */
  #sum = 0
  #summedAtChange = -1
  /** The last value that was emitted to listeners. */
  #reported: number | undefined
  #isReporting = false

  static {
    afterListenerChange(this.prototype, (handle) => handle.#handles.updateRetention(handle))
    defineInspect(this.prototype, (counter) =>
      #table in counter ? { kind: 'Counter', name: counter.name, value: counter.value } : undefined,
    )
  }

  /** @internal */
  constructor(shared: SharedTables, handles: Pick<HandleCache<Handle>, 'updateRetention'>, name: string) {
    super()
    this.name = name
    this.#shared = shared
    this.#handles = handles
    this.#table = shared.peer.gossip.tables.known('C', name)
  }

  /** @internal */
  attach(table: Table | undefined): void {
    this.#table = table
    this.#summedAtChange = -1
  }

  /** @internal */
  changed(): void {
    if (this.listenerCount('change') === 0) this.#reported = undefined
    else if (!this.#isReporting) this.#shared.defer(() => this.#report())
    this.#isReporting = this.listenerCount('change') > 0
  }

  /** The sum of all increments known to this peer. Peers that have received the same updates read the same value. */
  get value(): number {
    const table = this.#table
    if (table === undefined) return 0
    if (this.#summedAtChange !== table.changes) this.#sum = this.#shared.totals.get(table)
    this.#summedAtChange = table.changes
    return this.#sum
  }

  /**
   * Adds `amount`, which can be negative, to the counter.
   *
   * @returns `false` if the send backlog is too large. The amount is still added, but you should wait for the peer's
   *   `drain` event before writing more.
   * @throws A `TelepathineError` with code `ERR_VALUE` if the amount is invalid or the sum would be infinite;
   *   `ERR_TOO_LARGE` if this process is new to the counter and either `maxSharedBytes` has been reached or 100,000
   *   other processes have added to it; `ERR_OVERLOAD` or `ERR_STOPPED`. The counter is left unchanged.
   */
  add(amount = 1): boolean {
    this.#shared.peer.checkName(this.name, 'name')
    if (!Number.isFinite(amount)) throw invalidArgument('amount', amount, 'a finite number', 'ERR_VALUE')
    const table = this.#table
    const writerId = this.#shared.peer.gossip.writerIds.use()
    if (table !== undefined && table.size >= maxShares && this.#shared.read(table, writerId) === undefined) {
      throw invalidArgument(
        `number of processes that added to ${this.name}`,
        table.size,
        `below ${maxShares}`,
        'ERR_TOO_LARGE',
      )
    }
    const former = table === undefined ? 0 : shareAt(table, table.find(writerId))
    const share = former + amount
    // Only a huge amount can overflow the sum, because near the largest double, smaller amounts are lost to rounding.
    const isRisky = table !== undefined && Math.abs(amount) > 1e290
    if (!Number.isFinite(share) || (isRisky && !this.#shared.totals.staysFinite(table, former, share))) {
      throw invalidArgument('amount', amount, `a number that keeps ${this.name} finite`, 'ERR_VALUE')
    }
    return this.#shared.write(
      this.#getOrCreateTable(),
      writerId,
      encodeValue(share, maxShareBytes, recordHeaderBytes),
      undefined,
    )
  }

  /**
   * Deletes the counter on all peers, which resets it to 0 and frees each process's share of the total. You can keep
   * using it afterward. If a process adds to the counter after the deletion but before learning of it, that process's
   * entire share is kept. To reset a counter that is in use, call `add(-counter.value)` from one process instead.
   *
   * @returns `true` if any process had added to the counter.
   * @throws A `TelepathineError` with code `ERR_OVERLOAD` or `ERR_STOPPED`.
   */
  delete(): boolean {
    this.#shared.peer.checkName(this.name, 'name')
    const writerIds = [...this.#shared.keys(this.#table)]
    for (const writerId of writerIds) this.#shared.delete(this.#getOrCreateTable(), writerId)
    return writerIds.length > 0
  }

  #getOrCreateTable(): Table {
    return this.#table ?? this.#shared.create('C', this.name)
  }

  #report(): void {
    this.#isReporting = false
    const { value } = this
    if (value === this.#reported) return
    this.#reported = value
    for (const listener of this.rawListeners('change')) this.#shared.peer.announcer.call(listener, this.name, [value])
  }
}
