import type { Fact, FactOf } from '../facts.js'
import type { Process } from './process.js'
import type { Reach } from './reach.js'

/** What {@link Holders} use of the truth. */
interface Run {
  readonly reach: Reach
  readonly now: number
  readonly isCalm: boolean
  readonly isExact: boolean
  /** Whether a peer sends datagrams to a silent seed at least once a second. */
  readonly findsSilentSeeds: boolean
  readonly processes: readonly Process[]
  running(): Process[]
}

/**
 * Which processes must hold what the cluster held when it last settled.
 *
 * - An **insider** has all of it: it was there, or has joined in a way that must bring it all.
 * - An **outsider** has joined in another way, as a founder does. It may lack data, and pass for a donor all the same.
 * - A **holder** has the shared data: it is an insider, or an heir of a holder that has stopped.
 */
export class Holders {
  /** Whether at some time in this round no process had to hold the shared data. */
  wasEmptied = false
  readonly #run: Run
  /** With the time from which each has been one. */
  readonly #insiders = new Map<Process, number>()
  /** With the time at which each has ended. */
  readonly #outsiders = new Map<Process, number>()
  readonly #holders = new Set<Process>()
  /** For each process that has stopped in this round: those that had to take its writes and shared data. */
  readonly #heirs = new Map<Process, readonly Process[]>()

  constructor(run: Run) {
    this.#run = run
  }

  isInsider(process: Process): boolean {
    return this.#insiders.has(process)
  }

  /** Whether an outsider has run since a process started. */
  mayHaveMetOutsider(process: Process): boolean {
    return [...this.#outsiders].some(([other, until]) => other !== process && until >= process.startedAt)
  }

  /** Whether a process that has joined with this result must hold all that had settled. */
  mustHold(process: Process, { isComplete, isFounder }: FactOf<'joined'>): boolean {
    const run = this.#run
    if (run.isCalm) return true
    if (process.isReleased || run.processes.some(({ isEarlyRelease }) => isEarlyRelease) || !isComplete) return false
    return (isFounder === false && !this.mayHaveMetOutsider(process)) || this.insiderFor(process) !== undefined
  }

  /** An insider that has been in reach since a process started, and that is its seed or had to dial it. */
  insiderFor(process: Process): Process | undefined {
    const { reach, processes, isExact, findsSilentSeeds } = this.#run
    const { startedAt } = process
    const isSeed = (other: Process): boolean =>
      process.seeds.includes(other) && (!process.looksUp || reach.lookupsFailUntil < startedAt)
    // the answer of a seed ends the wait for other peers
    const waits = !processes.some((other) => process.hasSeed(other) && other.goneAt >= startedAt)
    const dials = (other: Process): boolean =>
      !other.looksUp && other.hasSeed(process) && (!process.wasSilent || (findsSilentSeeds && !other.isReleased))
    const found = [...this.#insiders].find(
      ([other, since]) =>
        other.isRunning &&
        since <= startedAt &&
        reach.isClear(process, other, startedAt) &&
        (isSeed(other) || (isExact && waits && dials(other))),
    )
    return found?.[0]
  }

  heirsOf(process: Process): readonly Process[] {
    return this.#heirs.get(process) ?? []
  }

  /** Whether the shared entries that a process has written in this round must have reached a running one. */
  keepsEntriesOf(process: Process): boolean {
    return process.isRunning || process.hasHandedOver || this.heirsOf(process).some((heir) => this.keepsEntriesOf(heir))
  }

  take(fact: Fact, process: Process): void {
    if (fact.is === 'started') {
      this.#heirs.delete(process)
      // 1.2.0 without seeds is complete from its start
      if (process.isReleased && process.addresses.length === 0) this.#outsiders.set(process, Infinity)
    } else if (fact.is === 'joined') {
      if (this.mustHold(process, fact)) this.#admit(process)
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
    this.wasEmptied ||= this.#holders.size === 0
  }

  /** A peer that stops hands over to the live peers that it knows, or else to its seeds. */
  #findHeirs(leaver: Process): Process[] {
    const run = this.#run
    if (!leaver.isConfirmed || run.processes.some(({ isEarlyRelease }) => isEarlyRelease)) return []
    const hasRun = leaver.endedAt > leaver.startedAt
    const triesSeeds = run.isExact && hasRun && leaver.lastLive.length === 0 && !leaver.isReleased && !leaver.looksUp
    const isHeir = (other: Process): boolean =>
      triesSeeds
        ? leaver.hasSeed(other) && !other.wasSilent && run.reach.isClear(leaver, other, leaver.endedAt)
        : leaver.knew(other) &&
          run.reach.isUntouched(other, leaver.endedAt) &&
          run.reach.isClear(leaver, other, leaver.endedAt)
    return run.running().filter((other) => other.startedAt < leaver.endedAt && isHeir(other))
  }

  #admit(process: Process): void {
    this.#insiders.set(process, this.#run.now)
    if (!process.isFirstRelease) this.#holders.add(process)
  }

  settled(): void {
    for (const each of [this.#insiders, this.#outsiders, this.#holders, this.#heirs]) each.clear()
    for (const process of this.#run.running()) this.#admit(process)
    this.wasEmptied = this.#holders.size === 0
  }
}
