import type { Fact, FactOf } from '../facts.js'
import type { ProcessState } from './process.js'
import type { Reachability } from './reachability.js'

/** What {@link Holders} use of the truth. */
interface HoldersContext {
  readonly reach: Reachability
  readonly now: number
  readonly isFaultFree: boolean
  readonly hasExactTiming: boolean
  /** Whether a peer sends datagrams to a silent seed at least once a second. */
  readonly findsSilentSeeds: boolean
  readonly processes: readonly ProcessState[]
  running(): ProcessState[]
}

/**
 * Which processes must hold what the cluster held when it last settled.
 *
 * - An **insider** has all of it: it was there, or has joined in a way that must bring it all.
 * - An **outsider** has joined in another way, as a founder does. It may lack data, and pass for a donor all the same.
 * - A **holder** has the shared data: it is an insider, or an heir of a holder that has stopped.
 */
export class DataHolders {
  /** Whether at some time in this round no process had to hold the shared data. */
  hadNoHolder = false
  readonly #run: HoldersContext
  /** With the time from which each has been one. */
  readonly #insiders = new Map<ProcessState, number>()
  /** With the time at which each has ended. */
  readonly #outsiders = new Map<ProcessState, number>()
  readonly #holders = new Set<ProcessState>()
  /** For each process that has stopped in this round: those that had to take its writes and shared data. */
  readonly #heirs = new Map<ProcessState, readonly ProcessState[]>()

  constructor(run: HoldersContext) {
    this.#run = run
  }

  isInsider(process: ProcessState): boolean {
    return this.#insiders.has(process)
  }

  /** Whether an outsider has run since a process started. */
  mayHaveMetOutsider(process: ProcessState): boolean {
    return [...this.#outsiders].some(([other, until]) => other !== process && until >= process.startedAt)
  }

  /** Whether a process that has joined with this result must hold all that had settled. */
  mustHaveData(process: ProcessState, { isComplete, isFounder }: FactOf<'joined'>): boolean {
    const run = this.#run
    if (run.isFaultFree) return true
    if (process.isPastRelease || run.processes.some(({ isEarlyRelease }) => isEarlyRelease) || !isComplete) return false
    return (
      (isFounder === false && !this.mayHaveMetOutsider(process)) || this.findReachableInsider(process) !== undefined
    )
  }

  /** An insider that has been in reach since a process started, and that is its seed or had to dial it. */
  findReachableInsider(process: ProcessState): ProcessState | undefined {
    const { reach, processes, hasExactTiming, findsSilentSeeds } = this.#run
    const { startedAt } = process
    const isSeed = (other: ProcessState): boolean =>
      process.seeds.includes(other) && (!process.usesDNSSeed || reach.lookupsFailUntil < startedAt)
    // the answer of a seed ends the wait for other peers
    const waits = !processes.some((other) => process.hasSeed(other) && other.goneAt >= startedAt)
    const dials = (other: ProcessState): boolean =>
      !other.usesDNSSeed && other.hasSeed(process) && (!process.wasSilent || (findsSilentSeeds && !other.isPastRelease))
    const found = [...this.#insiders].find(
      ([other, since]) =>
        other.isRunning &&
        since <= startedAt &&
        reach.wereConnected(process, other, startedAt) &&
        (isSeed(other) || (hasExactTiming && waits && dials(other))),
    )
    return found?.[0]
  }

  heirsOf(process: ProcessState): readonly ProcessState[] {
    return this.#heirs.get(process) ?? []
  }

  /** Whether the shared entries that a process has written in this round must have reached a running one. */
  mustRetainEntriesOf(process: ProcessState): boolean {
    return (
      process.isRunning || process.hasHandedOff || this.heirsOf(process).some((heir) => this.mustRetainEntriesOf(heir))
    )
  }

  onFact(fact: Fact, process: ProcessState): void {
    if (fact.is === 'started') {
      this.#heirs.delete(process)
      // 1.2.0 without seeds is complete from its start
      if (process.isPastRelease && process.seedAddresses.length === 0) this.#outsiders.set(process, Infinity)
    } else if (fact.is === 'joined') {
      if (this.mustHaveData(process, fact)) this.#admit(process)
      else this.#outsiders.set(process, Infinity)
    } else if (fact.is === 'stopped') {
      const heirs = this.#findHeirs(process)
      this.#heirs.set(process, heirs)
      if (this.#holders.has(process)) for (const heir of heirs) this.#holders.add(heir)
    }
    if (fact.is !== 'stopped' && fact.is !== 'killed') return
    this.#insiders.delete(process)
    this.#holders.delete(process)
    if (this.#outsiders.has(process)) this.#outsiders.set(process, fact.at)
    this.hadNoHolder ||= this.#holders.size === 0
  }

  /** A peer that stops hands over to the live peers that it knows, or else to its seeds. */
  #findHeirs(leaver: ProcessState): ProcessState[] {
    const run = this.#run
    if (!leaver.isConfirmed || run.processes.some(({ isEarlyRelease }) => isEarlyRelease)) return []
    const hasRun = leaver.endedAt > leaver.startedAt
    const triesSeeds =
      run.hasExactTiming && hasRun && leaver.lastLive.length === 0 && !leaver.isPastRelease && !leaver.usesDNSSeed
    const isHeir = (other: ProcessState): boolean =>
      triesSeeds
        ? leaver.hasSeed(other) && !other.wasSilent && run.reach.wereConnected(leaver, other, leaver.endedAt)
        : leaver.consideredAliveAtStop(other) &&
          run.reach.wasUnaffected(other, leaver.endedAt) &&
          run.reach.wereConnected(leaver, other, leaver.endedAt)
    return run.running().filter((other) => other.startedAt < leaver.endedAt && isHeir(other))
  }

  #admit(process: ProcessState): void {
    this.#insiders.set(process, this.#run.now)
    if (!process.isFirstRelease) this.#holders.add(process)
  }

  onSettled(): void {
    for (const each of [this.#insiders, this.#outsiders, this.#holders, this.#heirs]) each.clear()
    for (const process of this.#run.running()) this.#admit(process)
    this.hadNoHolder = this.#holders.size === 0
  }
}
