import {
  type EntityCall,
  type EntityHistory,
  type Instance,
  valueAfter,
  type EntityProcess,
  type MethodRun,
} from './history.js'
import type { World } from './plan.js'

/** Faults that can cost a process its lease. */
export const leaseFaults = ['stall', 'away', 'fail', 'slow', 'late'] as const
/** The peers of a simulation join through so many machines. */
const seedPeerCount = 3
/** A method is given up when it runs for so long after its abort, or while its entity has to move. */
const abandonAfterMs = 30_000

/** The exceptions that the table of guarantees makes. The rules make no others. */
export class Allowances {
  readonly world: World
  readonly history: EntityHistory
  /** Whether processes only joined and stopped in good order, while another host stayed. */
  readonly isGraceful: boolean
  /** The exceptions that this run needed. */
  readonly used = new Set<string>()

  constructor(world: World, history: EntityHistory) {
    this.world = world
    this.history = history
    const { processes, faults } = history
    const hasHost = (other: EntityProcess, from: number, to: number): boolean =>
      processes.some(
        (each) =>
          each !== other &&
          each.machine < Math.min(seedPeerCount, world.hosts) &&
          each.from + 50 < from &&
          each.leavesAt > to,
      )
    const isGracefulProcess = (each: EntityProcess, index: number): boolean =>
      (index < world.machines || hasHost(each, each.from, each.from + 50)) &&
      (each.to === Infinity || (!each.wasKilled && each.grace >= 10_000 && hasHost(each, each.leavesAt, each.to)))
    this.isGraceful = faults.every(({ op }) => op === 'jump') && processes.every(isGracefulProcess)
  }

  /** From when on each key has one owner and loses nothing. Without a queue, a fault ends that until it has healed. */
  get safeFrom(): number {
    return this.world.hasQueue || this.isGraceful ? 0 : this.history.healedAt
  }

  /** Since when others may have taken an entity from this live owner, because its port refused; otherwise `at`. */
  replacedSince({ by }: Instance, at: number): number {
    const { leaseMS, waitForLease } = this.world
    const [refuseFault] = waitForLease ? [] : this.history.faultsBetween(['refuse'], at - leaseMS, at, by.machine)
    return refuseFault === undefined ? at : Math.max(refuseFault.from, at - leaseMS)
  }

  /** The earliest time whose state an instance may show at this time. */
  staleSince(instance: Instance, at: number): number {
    return Math.min(at, Math.max(this.replacedSince(instance, at), this.successorOpenedAt(instance)))
  }

  /** When a later owner opened the entity; Infinity if none did. */
  successorOpenedAt(instance: Instance): number {
    const successor = this.history.instances.find(({ key, token }) => key === instance.key && token > instance.token)
    return successor?.from ?? Infinity
  }

  /** Whether an instance may have missed that it has a successor at this time. */
  mayNotKnowItWasReplaced(instance: Instance, at: number): boolean {
    const { history, world } = this
    const { machine } = instance.by
    if (this.replacedSince(instance, at) < at) return this.#markUsed('two:refuse')
    // a short stall is enough for a lease whose renewals have failed before
    const isShaky = history.faultsBetween(leaseFaults, at - world.leaseMS, at, machine).length > 1
    const stalls = history.faultsBetween(['stall'], at - 1, at, machine)
    return stalls.some(({ from }) => isShaky || at - from >= world.leaseMS / 2) && this.#markUsed('two:stall')
  }

  /**
   * Whether a listener may hear this call's event before it learns of a gap. That is a known fault: an owner that was
   * replaced because its port refused still sends the events that need no write.
   */
  isEventOfReplacedOwner(call: EntityCall | undefined): boolean {
    const run = call?.runs[0]
    if (call === undefined || run === undefined || valueAfter(call) !== run.saw) return false
    return this.world.hasQueue && this.staleSince(run.instance, run.to) < run.to && this.#markUsed('gap:refuse')
  }

  /** Whether a method or hook may have been given up by this time. */
  mayBeAbandoned({ instance, from, abortedAt }: MethodRun, at: number): boolean {
    const { history, world } = this
    const { machine, leavesAt, grace } = instance.by
    const mayLackLease = history.faultsBetween([...leaseFaults, 'refuse'], instance.to - world.leaseMS, at, machine)
    const isOver =
      at + 1 >= Math.min(abortedAt + abandonAfterMs, leavesAt + grace, Math.max(from + abandonAfterMs, instance.to))
    return (isOver || (instance.to <= at && mayLackLease.length > 0)) && this.#markUsed('two:given-up')
  }

  #markUsed(name: string): true {
    this.used.add(name)
    return true
  }
}
