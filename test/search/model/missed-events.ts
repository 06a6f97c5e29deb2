import type { Fact, PeerSnapshot } from '../facts.js'
import type { RuleChecker, Rule } from './rules.js'
import { getOrCreate, type SubModel, type ProcessState } from './truth.js'

/**
 * Tracks the events that a receiver must either receive or report as missed. It covers one incarnation of one sender,
 * since the last `settle` step.
 */
interface OutstandingEvents {
  /**
   * The events that were published after the receiver joined, but haven't arrived yet. Maps each event ID to the rule
   * that applies to it.
   */
  readonly unheard: Map<number, Rule>
  missed: number
}

/** Checks that a joined peer receives every later event from a running sender, or counts it in `events:missed`. */
export class MissedEventModel implements SubModel {
  readonly #check: RuleChecker
  /** The outstanding events, by receiver and then by sender name. */
  readonly #outstandingEvents = new Map<ProcessState, Map<string, OutstandingEvents>>()
  /**
   * The processes that have emitted `start`. Events that a process sends before then aren't tracked, because they can
   * expire without ever being published.
   */
  readonly #startedProcesses = new Set<ProcessState>()
  /** The names of the peers that have stopped or been killed at least once. */
  readonly #exitedPeerNames = new Set<string>()
  /**
   * For each receiver, the previously exited peers for which it emitted `peer:new` but no subsequent `peer:start`. In
   * that case, the `peer:new` event might refer to an incarnation that has already ended.
   */
  readonly #possiblyDepartedPeers = new Map<ProcessState, Set<string>>()

  constructor(check: RuleChecker) {
    this.#check = check
  }

  onFact(fact: Fact, process: ProcessState): void {
    switch (fact.is) {
      case 'listening':
        return void this.#startedProcesses.add(process)
      case 'peer:new':
        if (this.#exitedPeerNames.has(fact.peer))
          getOrCreate(this.#possiblyDepartedPeers, process, () => new Set()).add(fact.peer)
        return
      case 'peer:start':
        return void this.#possiblyDepartedPeers.get(process)?.delete(fact.peer)
      case 'joined':
        return void this.#outstandingEvents.set(process, new Map())
      case 'stopping':
      case 'killed':
        this.#startedProcesses.delete(process)
        this.#exitedPeerNames.add(process.name)
        this.#possiblyDepartedPeers.delete(process)
        this.#outstandingEvents.delete(process)
        for (const accounts of this.#outstandingEvents.values()) accounts.delete(process.name)
        return
      case 'said':
        return this.#startedProcesses.has(process) ? this.#recordEvent(fact.id, process) : undefined
      case 'heard':
        return void this.#outstandingEvents.get(process)?.get(fact.peer)?.unheard.delete(fact.id)
      case 'missed': {
        const account = this.#outstandingEvents.get(process)?.get(fact.peer)
        if (account !== undefined) account.missed += fact.count
        return
      }
      default:
    }
  }

  onSettled(views: ReadonlyMap<ProcessState, PeerSnapshot>): void {
    for (const [receiver, accounts] of this.#outstandingEvents) {
      for (const sender of views.keys()) {
        const account = accounts.get(sender.name)
        if (account !== undefined) this.#checkOutstandingEvents(receiver, sender, account)
      }
      accounts.clear()
    }
  }

  #recordEvent(id: number, sender: ProcessState): void {
    for (const [receiver, accounts] of this.#outstandingEvents) {
      if (receiver === sender) continue
      const { unheard } = getOrCreate(accounts, sender.name, () => ({ unheard: new Map(), missed: 0 }))
      unheard.set(id, this.#pickRule(receiver, sender))
    }
  }

  /**
   * Selects the rule that applies to an event. Events affected by the `olderSender` known issue get a separate rule, so
   * that it can be disabled without hiding other bugs.
   */
  #pickRule(receiver: ProcessState, sender: ProcessState): Rule {
    const hasMet = (receiver.discoveredAt.get(sender.name) ?? -Infinity) > sender.startedAt
    if (hasMet && this.#possiblyDepartedPeers.get(receiver)?.has(sender.name) !== true) return 'eventCounted'
    // Peers compare their start times in whole milliseconds.
    return sender.startedAt < receiver.startedAt + 1 ? 'olderSender' : 'eventCounted'
  }

  #checkOutstandingEvents(receiver: ProcessState, sender: ProcessState, { unheard, missed }: OutstandingEvents): void {
    for (const rule of new Set<Rule>(['eventCounted', ...unheard.values()])) {
      const ids = [...unheard].flatMap(([id, each]) => (each === rule || each === 'eventCounted' ? id : []))
      this.#check(
        rule,
        ids.length <= missed,
        () => `${receiver.label} lacks ${ids.length} events of ${sender.label}, first ${ids[0]}; it counted ${missed}`,
      )
    }
  }
}
