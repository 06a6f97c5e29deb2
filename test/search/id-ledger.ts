import type { WriterIdEvent } from './writer-ids.js'

/** The invariants that keep counters exact with `counterHandoff`, as defined in `lib/gossip/tables/id-handoff.ts`. */
export const writerIdRules = {
  oneHolder: 'a process gets a writer ID only after its previous holder has given it up',
  latestShare: 'a process that receives a writer ID already has everything that was added under it',
} as const

type IdRuleCheck = (rule: keyof typeof writerIdRules, holds: boolean, message: () => string) => void

interface LedgerEntry {
  /**
   * The label of the process that owns the writer ID. A process that stops or dies without releasing an ID still owns
   * it.
   */
  holder: string | undefined
  share: number
}

/**
 * Tracks which process holds each writer ID (the key under which a counter share is stored), and the value of that
 * share.
 */
export class WriterIdLedger {
  readonly #check: IdRuleCheck
  readonly #entries = new Map<string, LedgerEntry>()

  constructor(check: IdRuleCheck) {
    this.#check = check
  }

  record(event: WriterIdEvent, process: string): void {
    const { id } = event
    const entry = this.#entries.get(id)
    if (event.is === 'id:created' || event.is === 'id:received') {
      const share = event.is === 'id:received' ? event.share : 0
      if (entry !== undefined) this.#checkHandoff(entry, `${process} gets the writer ID ${id}`, share)
      this.#entries.set(id, { holder: process, share: entry?.share ?? share })
    } else if (entry !== undefined) {
      if (event.is === 'id:used') entry.share += event.amount
      else if (entry.holder === process) entry.holder = undefined
    }
  }

  holderOf(id: string): string | undefined {
    return this.#entries.get(id)?.holder
  }

  /** Stops tracking a process's writer IDs until another process receives them. */
  forget(process: string): void {
    for (const [id, { holder }] of this.#entries) if (holder === process) this.#entries.delete(id)
  }

  #checkHandoff({ holder, share }: LedgerEntry, what: string, received: number): void {
    this.#check('oneHolder', holder === undefined, () => `${what}, which ${holder} has kept`)
    this.#check('latestShare', received === share, () => `${what} with a share of ${received} instead of ${share}`)
  }
}
