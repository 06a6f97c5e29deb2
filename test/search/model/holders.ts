import type { Fact, FactOf } from '../facts.js'
import type { ProcessState } from './process.js'
import type { Reachability } from './reachability.js'

/** The part of `RunGroundTruth` that {@link DataHolders} needs. */
interface HoldersContext {
  readonly reach: Reachability
  readonly now: number
  readonly isFaultFree: boolean
  readonly hasExactTiming: boolean
  /** Whether a peer sends datagrams to an unresponsive seed at least once per second. */
  readonly probesUnresponsiveSeeds: boolean
  readonly processes: readonly ProcessState[]
  running(): ProcessState[]
}

/**
 * Tracks which processes are required to have the data that the cluster had when it last converged.
 *
 * - A **fully synced** process has all of that data, because it was running at the time or joined in a way that
 *   guarantees a full copy.
 * - An **unsynced** process joined in another way, for example as a founder. It might be missing data, yet still act as
 *   a donor.
 * - A **handoff recipient** must receive a stopping peer's writes and shared data.
 * - A process has the shared data if it is fully synced, or if it received a handoff from a process that had that data.
 */
export class DataHolders {
  /** Whether, at some point since the last `settle` step, no process was guaranteed to have the shared data. */
  mayHaveLostSharedData = false
  readonly #context: HoldersContext
  /**
   * The processes that must have all the data from the last time that the cluster converged. Each maps to the time at
   * which it became fully synced.
   */
  readonly #syncedProcesses = new Map<ProcessState, number>()
  /**
   * The processes that joined without being guaranteed all the data. Each maps to its exit time, or to Infinity if it
   * is still running.
   */
  readonly #unsyncedProcesses = new Map<ProcessState, number>()
  readonly #processesWithSharedData = new Set<ProcessState>()
  /**
   * The recipients of each stopped process's handoff, which must have received its writes and shared data. Only covers
   * shutdowns since the last `settle` step.
   */
  readonly #handoffRecipients = new Map<ProcessState, readonly ProcessState[]>()

  constructor(run: HoldersContext) {
    this.#context = run
  }

  isFullySynced(process: ProcessState): boolean {
    return this.#syncedProcesses.has(process)
  }

  /** Whether another process that might be missing data has been running at any time since `process` started. */
  mayHaveMetUnsyncedPeer(process: ProcessState): boolean {
    return [...this.#unsyncedProcesses].some(([other, until]) => other !== process && until >= process.startedAt)
  }

  /**
   * Whether `process` must have all the data from the last time that the cluster converged, given the result of its
   * `joined()` call.
   */
  mustHaveData(process: ProcessState, { isComplete, isFounder }: FactOf<'joined'>): boolean {
    const run = this.#context
    if (run.isFaultFree) return true
    if (!isComplete) return false
    return (!isFounder && !this.mayHaveMetUnsyncedPeer(process)) || this.findReachableDonor(process) !== undefined
  }

  /**
   * Finds a running, fully synced process that should have been a donor for `process`. The two must have been connected
   * ever since `process` started, and one of them must be a seed of the other.
   */
  findReachableDonor(process: ProcessState): ProcessState | undefined {
    const { reach, processes, hasExactTiming, probesUnresponsiveSeeds } = this.#context
    const { startedAt } = process
    const isSeed = (other: ProcessState): boolean =>
      process.seeds.includes(other) && (!process.usesDNSSeed || reach.lookupsFailUntil < startedAt)
    // A joining peer only waits for other peers to connect to it if none of its seeds responds.
    const waits = !processes.some((other) => process.hasSeed(other) && other.portClosedAt >= startedAt)
    const dials = (other: ProcessState): boolean =>
      !other.usesDNSSeed && other.hasSeed(process) && (!process.wasHostDown || probesUnresponsiveSeeds)
    const found = [...this.#syncedProcesses].find(
      ([other, since]) =>
        other.isRunning &&
        since <= startedAt &&
        reach.wereConnected(process, other, startedAt) &&
        (isSeed(other) || (hasExactTiming && waits && dials(other))),
    )
    return found?.[0]
  }

  getHandoffRecipients(process: ProcessState): readonly ProcessState[] {
    return this.#handoffRecipients.get(process) ?? []
  }

  /**
   * Whether the shared entries that `process` wrote since the last `settle` step are guaranteed to survive. They are if
   * the process is still running or has handed them off.
   */
  mustRetainEntriesOf(process: ProcessState): boolean {
    return (
      process.isRunning ||
      process.hasHandedOff ||
      this.getHandoffRecipients(process).some((recipient) => this.mustRetainEntriesOf(recipient))
    )
  }

  onFact(fact: Fact, process: ProcessState): void {
    if (fact.is === 'started') {
      this.#handoffRecipients.delete(process)
    } else if (fact.is === 'joined') {
      if (this.mustHaveData(process, fact)) this.#markFullySynced(process)
      else this.#unsyncedProcesses.set(process, Infinity)
    } else if (fact.is === 'stopped') {
      const recipients = this.#findHandoffRecipients(process)
      this.#handoffRecipients.set(process, recipients)
      if (this.#processesWithSharedData.has(process))
        for (const recipient of recipients) this.#processesWithSharedData.add(recipient)
    }
    if (fact.is !== 'stopped' && fact.is !== 'killed') return
    this.#syncedProcesses.delete(process)
    this.#processesWithSharedData.delete(process)
    if (this.#unsyncedProcesses.has(process)) this.#unsyncedProcesses.set(process, fact.at)
    this.mayHaveLostSharedData ||= this.#processesWithSharedData.size === 0
  }

  /**
   * Returns the recipients of a stopping peer's handoff. These are the live peers that it knows, or its seeds if it
   * knows none.
   */
  #findHandoffRecipients(leaver: ProcessState): ProcessState[] {
    const run = this.#context
    if (!leaver.wasStopConfirmed) return []
    const hasRun = leaver.endedAt > leaver.startedAt
    const triesSeeds = run.hasExactTiming && hasRun && leaver.livePeersAtStop.length === 0 && !leaver.usesDNSSeed
    const isHeir = (other: ProcessState): boolean =>
      triesSeeds
        ? leaver.hasSeed(other) && !other.wasHostDown && run.reach.wereConnected(leaver, other, leaver.endedAt)
        : leaver.consideredAliveAtStop(other) &&
          run.reach.wasUnaffected(other, leaver.endedAt) &&
          run.reach.wereConnected(leaver, other, leaver.endedAt)
    return run.running().filter((other) => other.startedAt < leaver.endedAt && isHeir(other))
  }

  #markFullySynced(process: ProcessState): void {
    this.#syncedProcesses.set(process, this.#context.now)
    this.#processesWithSharedData.add(process)
  }

  onSettled(): void {
    for (const each of [
      this.#syncedProcesses,
      this.#unsyncedProcesses,
      this.#processesWithSharedData,
      this.#handoffRecipients,
    ])
      each.clear()
    for (const process of this.#context.running()) this.#markFullySynced(process)
    this.mayHaveLostSharedData = this.#processesWithSharedData.size === 0
  }
}
