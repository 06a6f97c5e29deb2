import {
  type EntityCall,
  type EntityHistory,
  type Instance,
  valueAfter,
  type EntityProcess,
  type MethodRun,
  type RejectedStop,
} from './history.js'
import type { TimedFault, World } from './plan.js'

/** The faults that can cause a process to lose its lease. */
export const leaseFaults = ['stall', 'away', 'fail', 'slow', 'late'] as const
/** The number of machines that act as seed peers in a simulation. */
const seedPeerCount = 3
/**
 * The host abandons (stops waiting for) a method after this time. The time starts when the method is aborted, but also
 * applies to a method that is preventing its entity from moving to another host.
 */
const abandonAfterMs = 30_000

/**
 * Determines when one of the documented exceptions to the entity guarantees applies. The checks allow no other
 * exceptions.
 */
export class GuaranteeExceptions {
  readonly world: World
  readonly history: EntityHistory
  /**
   * Whether the only disruptions, apart from clock jumps, were joins and graceful shutdowns, each while another host
   * stayed up.
   */
  readonly isGraceful: boolean
  /** The names of the exceptions that this run relied on. */
  readonly usedExceptions = new Set<string>()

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

  /**
   * The time from which the entity guarantees apply: each key has a single owner and loses no state. This is normally
   * 0. In a run that has faults but no queue, it is the time at which the cluster has recovered.
   */
  get guaranteesApplyFrom(): number {
    return this.world.hasQueue || this.isGraceful ? 0 : this.history.healedAt
  }

  /**
   * Returns the earliest time at which another peer might have taken over this instance's entity, or `at` if no
   * takeover was possible. A takeover can happen while the owner is still running if its port refuses connections,
   * because other peers then assume that it has died, unless the queue can prove otherwise.
   */
  earliestTakeoverAt({ by }: Instance, at: number): number {
    const { leaseMS, waitForLease, provesExits } = this.world
    const [refuseFault] =
      waitForLease || provesExits === true ? [] : this.history.faultsBetween(['refuse'], at - leaseMS, at, by.machine)
    return refuseFault === undefined ? at : Math.max(refuseFault.from, at - leaseMS)
  }

  /** Returns when a later owner opened the entity, or Infinity if none did. */
  successorOpenedAt(instance: Instance): number {
    const successor = this.history.instances.find(({ key, token }) => key === instance.key && token > instance.token)
    return successor?.from ?? Infinity
  }

  /** Whether an instance might not have noticed by time `at` that another owner has replaced it. */
  mayNotKnowItWasReplaced(instance: Instance, at: number): boolean {
    const { history, world } = this
    const { machine } = instance.by
    if (this.earliestTakeoverAt(instance, at) < at) return this.#markUsed('two:refuse')
    // Even a short stall can cost a process its lease if other faults have made earlier renewals fail.
    const isShaky = history.faultsBetween(leaseFaults, at - world.leaseMS, at, machine).length > 1
    const stalls = history.faultsBetween(['stall'], at - 1, at, machine)
    return stalls.some(({ from }) => isShaky || at - from >= world.leaseMS / 2) && this.#markUsed('two:stall')
  }

  /**
   * Whether this call's event might have been sent by a stale owner, which was replaced because its port refused
   * connections. It is a known issue that a stale owner keeps sending events that don't require a write. A listener can
   * receive such an event before it is notified that it missed others.
   */
  isEventFromStaleOwner(call: EntityCall | undefined): boolean {
    const run = call?.runs[0]
    if (call === undefined || run === undefined || valueAfter(call) !== run.saw) return false
    const replacedAt = Math.max(this.earliestTakeoverAt(run.instance, run.to), this.successorOpenedAt(run.instance))
    return this.world.hasQueue && replacedAt < run.to && this.#markUsed('gap:refuse')
  }

  /**
   * Whether the host might have stopped waiting for a method or hook by time `at`, even though that method or hook is
   * still running.
   */
  mayBeAbandoned({ instance, from, abortedAt }: MethodRun, at: number): boolean {
    const { history, world } = this
    const { machine, leavesAt, grace } = instance.by
    const mayLackLease = history.faultsBetween([...leaseFaults, 'refuse'], instance.to - world.leaseMS, at, machine)
    const isOver =
      at + 1 >= Math.min(abortedAt + abandonAfterMs, leavesAt + grace, Math.max(from + abandonAfterMs, instance.to))
    return (isOver || (instance.to <= at && mayLackLease.length > 0)) && this.#markUsed('two:given-up')
  }

  /** Whether a fault explains each loss that a shutdown reported. */
  mayHaveLost({ at, by, message }: RejectedStop): boolean {
    const { history, world } = this
    const hadFault = (ops: readonly TimedFault['op'][], from: number, machine?: number): boolean =>
      history.faultsBetween(ops, from, at, machine).length > 0
    // The hooks are short, so the host stops waiting for one only if it has stalled or might have lost the entity.
    const mayAbandon = ({ instance, what, to }: MethodRun): boolean =>
      instance.by === by &&
      typeof what === 'string' &&
      to > by.leavesAt &&
      hadFault([...leaseFaults, 'refuse'], instance.from - world.leaseMS, by.machine)
    const networkFaults = ['cut', 'stall', 'refuse'] as const
    const hadCrash = history.processes.some(({ wasKilled, to }) => wasKilled && to <= at)
    const isExplained = (loss: string): boolean => {
      if (loss.includes('a hook of')) return history.runs.some(mayAbandon)
      if (world.hasQueue) return false
      if (loss.includes('is not responding')) return hadCrash || hadFault(networkFaults, by.from)
      return loss.includes('before handing off') && hadFault(networkFaults, by.leavesAt)
    }
    return message.split('\n').every(isExplained)
  }

  #markUsed(name: string): true {
    this.usedExceptions.add(name)
    return true
  }
}
