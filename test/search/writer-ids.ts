import type { Gossip } from '../../lib/gossip/gossip.js'
import { shareAt } from '../../lib/maps/counter-totals.js'
import type { Telepathine } from '../../lib/telepathine.js'
import { present, type Release } from '../../simulation/release.js'

/**
 * A change to a process's writer IDs, which are the keys under which it stores its counter shares. `share` is the ID's
 * subtotal in that process's copy of the `total` counter.
 */
export type WriterIdEvent =
  | { readonly is: 'id:created' | 'id:released'; readonly id: string }
  | { readonly is: 'id:received'; readonly id: string; readonly share: number }
  | { readonly is: 'id:used'; readonly id: string; readonly amount: number; readonly isInherited: boolean }

export function isWriterIdEvent(event: { readonly is: string }): event is WriterIdEvent {
  return event.is.startsWith('id:')
}

/** Reports a peer's writer IDs, which the public API doesn't expose. */
export class WriterIdWatcher {
  readonly #gossip: Gossip
  readonly #report: (event: WriterIdEvent) => void
  readonly #createdIds = new Set<string>()
  #heldIds = new Set<string>()

  constructor(peer: Telepathine, report: (event: WriterIdEvent) => void, release = present) {
    this.#gossip = findGossip(peer, release)
    this.#report = report
    const ids = this.#gossip.writerIds
    // Wrap every method, because polling would miss an ID that is received and forwarded in one event loop iteration.
    for (const [name, { value }] of Object.entries(Object.getOwnPropertyDescriptors(Object.getPrototypeOf(ids)))) {
      if (name === 'constructor' || typeof value !== 'function') continue
      const watched = (...args: unknown[]): unknown => {
        const result: unknown = Reflect.apply(value, ids, args)
        this.#reportChanges(name === 'getOrAssignId')
        return result
      }
      Object.assign(ids, { [name]: watched })
    }
  }

  /** Call this after each increment of the `total` counter. */
  recordIncrement(amount: number): void {
    const id = this.#gossip.writerIds.getOrAssignId()
    this.#report({ is: 'id:used', id, amount, isInherited: !this.#createdIds.has(id) })
  }

  #reportChanges(areNew: boolean): void {
    const before = this.#heldIds
    this.#heldIds = new Set(this.#gossip.writerIds.all)
    for (const id of before) if (!this.#heldIds.has(id)) this.#report({ is: 'id:released', id })
    for (const id of this.#heldIds) {
      if (before.has(id)) continue
      if (areNew) this.#createdIds.add(id)
      this.#report(areNew ? { is: 'id:created', id } : { is: 'id:received', id, share: this.#shareOf(id) })
    }
  }

  #shareOf(id: string): number {
    const table = this.#gossip.tables.known('C', 'total')
    return table === undefined ? 0 : shareAt(table, table.find(id))
  }
}

/**
 * Returns a peer's protocol state machine by intercepting one call to it. `getPeerPort` only accepts peers that run the
 * current sources, and another release's package doesn't export its own.
 */
function findGossip(peer: Telepathine, release: Release): Gossip {
  let prototype = release.Gossip.prototype
  while (!Object.hasOwn(prototype, 'delete')) prototype = Object.getPrototypeOf(prototype) as Gossip
  const original = Object.getOwnPropertyDescriptor(prototype, 'delete') as PropertyDescriptor
  const callees: Gossip[] = []
  prototype.delete = function (this: Gossip): boolean {
    callees.push(this)
    return false
  }
  try {
    peer.delete('absent')
  } finally {
    Object.defineProperty(prototype, 'delete', original)
  }
  return callees[0] as Gossip
}
