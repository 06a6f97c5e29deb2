import { kernelBufferBytes } from '../../../simulation/world/link.js'
import type { Fact, FactOf, PeerSnapshot } from '../facts.js'
import { rejectionMemoryMs } from './join-rejections.js'
import type { RuleChecker } from './rules.js'
import type { SubModel, ProcessState, RunGroundTruth } from './truth.js'

/** Time limit for `joined()` in a fault-free cluster. `maxJoinWithFaultsMs` applies if seeds or donors come and go. */
const maxJoinMs = 7_000
const maxJoinWithFaultsMs = 16_000
/**
 * The longest time that a peer waits for other peers to connect to it before it founds a cluster. If its seeds are
 * unresponsive, it waits for `seedTimeoutMs`.
 */
const founderGraceMs = 1_500
const seedTimeoutMs = 5_000
/**
 * The additional time that a peer waits for inbound connections before it founds a cluster, if its seed is a hostname.
 */
const dnsGraceMs = 3_800
/** How long a peer that isn't one of its own seeds waits for them before it founds a cluster. */
const silentSeedsMs = 60_000
/** Time limit for `stop()` on the last remaining peer. */
const maxLastPeerStopMs = 1_100

interface Write {
  readonly bytes: number
  until: number
}

/**
 * Checks the results of `joined()`, and the behavior of `stop()` when no other peer is running. `holders.ts` tracks
 * which data a peer must have once it has joined.
 */
export class JoinModel implements SubModel {
  readonly #truth: RunGroundTruth
  readonly #check: RuleChecker
  /**
   * `#writers` contains the processes that have ever written anything. `#setters` contains the processes that have set
   * a value since they last started.
   */
  readonly #writers = new Set<ProcessState>()
  readonly #setters = new Set<ProcessState>()
  readonly #warnedAtStop = new Set<ProcessState>()
  /** When a seed last rejected each process. */
  readonly #rejectedAt = new Map<ProcessState, number>()
  /** For each process, the latest time at which a peer exited while that process was incomplete. */
  readonly #mayHaveLostDonorAt = new Map<ProcessState, number>()
  /**
   * The size of each value and event, and the time at which it stops being current. These are only recorded if the plan
   * lowers the `highWaterMarkBytes` threshold.
   */
  readonly #writes: Write[] = []
  /** Each process's latest write to each key. */
  readonly #latestWrites = new Map<string, Write>()

  constructor(truth: RunGroundTruth, check: RuleChecker) {
    this.#truth = truth
    this.#check = check
  }

  onFact(fact: Fact, process: ProcessState): void {
    if (/^(set|deleted|added|said|saw)$/.test(fact.is)) this.#writers.add(process)
    if (this.#truth.world.thresholds.highWaterMarkBytes !== undefined) this.#recordWrite(fact)
    if (fact.is === 'stopped' || fact.is === 'killed') this.#recordExit(process)
    if (fact.is === 'set' || fact.is === 'added') this.#setters.add(process)
    else if (fact.is === 'started') for (const set of [this.#setters, this.#warnedAtStop]) set.delete(process)
    else if (fact.is === 'unshared') this.#warnedAtStop.add(process)
    else if (fact.is === 'turned away') this.#rejectedAt.set(process, fact.at)
    else if (fact.is === 'stopped') this.#checkStop(process)
    else if (fact.is === 'unjoined' && fact.timeout === undefined) this.#checkRejection(process, fact)
    else if (fact.is === 'joined') {
      this.#checkJoinTime(process)
      this.#checkResult(process, fact)
    }
  }

  #recordWrite(fact: Fact): void {
    if (fact.is === 'said') this.#writes.push({ bytes: fact.bytes, until: fact.at + fact.durationMs })
    if (fact.is !== 'set' && fact.is !== 'deleted') return
    const id = `${fact.by} ${fact.space} ${fact.key}`
    const replaced = this.#latestWrites.get(id)
    if (replaced !== undefined) replaced.until = Math.min(replaced.until, fact.at)
    if (fact.is === 'deleted') return
    const write = { bytes: fact.bytes, until: fact.at + fact.ttlMs }
    this.#writes.push(write)
    this.#latestWrites.set(id, write)
  }

  #recordExit(leaver: ProcessState): void {
    for (const each of this.#truth.running())
      if (each !== leaver && !each.wasComplete) this.#mayHaveLostDonorAt.set(each, this.#truth.now)
  }

  #checkJoinTime(process: ProcessState): void {
    const truth = this.#truth
    if (!truth.hasExactTiming) return this.#check.excuse('joinTime')
    const { label, startedAt, isOtherRelease } = process
    const unblockedAt = this.#getUnblockedAt(process)
    // In 2.0.0, `joined()` resolves at a time limit even if the peer can't join.
    const since = isOtherRelease ? startedAt : unblockedAt
    const ms = truth.now - since
    const delayMs = truth.maxDelaySince(since) + this.#extraTransferMs(process)
    const limit = (truth.isFaultFree && unblockedAt === startedAt ? maxJoinMs : maxJoinWithFaultsMs) + delayMs
    this.#check('joinTime', ms <= limit, () => `${label} was joining for ${ms} ms without an obstacle`)
  }

  /**
   * Returns the time from which nothing may keep a peer from joining. Besides a fault, the obstacles are a recent
   * rejection, unresponsive seeds and a lost donor, at this peer or one that its seeds lead to. Those three don't apply
   * if a complete seed has been running throughout.
   */
  #getUnblockedAt(process: ProcessState): number {
    const truth = this.#truth
    const others = truth.processes.filter((other) => other !== process && other.portClosedAt >= process.startedAt)
    const hasDonor = process.seeds.some(
      (seed) => seed.isRunning && seed.wasComplete && seed.joinedAt <= process.startedAt,
    )
    const waits = (hasDonor ? [] : [process, ...findIndirectSeeds(process, others)]).flatMap((each) => [
      (this.#rejectedAt.get(each) ?? -Infinity) + rejectionMemoryMs,
      this.#getSeedWaitEnd(each) + each.stalledMs,
      (this.#mayHaveLostDonorAt.get(each) ?? -Infinity) + each.limits.forgetAfterMS,
    ])
    return Math.max(process.startedAt, truth.reach.faultsUntil, truth.reach.lookupsFailUntil, ...waits)
  }

  /**
   * Returns the extra time that a join is allowed to take if the plan lowers `highWaterMarkBytes`. That threshold also
   * shrinks the simulated socket buffers, which limits throughput to one full buffer per one-way latency. The joining
   * process has to copy all the data that was current during its join at that rate.
   */
  #extraTransferMs({ startedAt }: ProcessState): number {
    const { thresholds, latencyMs } = this.#truth.world
    const bytes = this.#writes.reduce((sum, write) => sum + (write.until > startedAt ? write.bytes : 0), 0)
    return (bytes / kernelBufferBytes(thresholds.highWaterMarkBytes ?? Infinity)) * latencyMs[1]
  }

  /**
   * Whether a process's join might be blocked by a seed that was itself rejected, and so couldn't finish joining until
   * very recently. This includes indirect seeds (the seeds of its seeds).
   */
  #mayAwaitRejectedPeer(process: ProcessState, others: readonly ProcessState[]): boolean {
    const truth = this.#truth
    // Once `rejectionMemoryMs` has passed, a rejected seed still needs time to query the members, found the cluster and
    // respond.
    const recoveryMs = founderGraceMs + (truth.hasExactTiming ? 20 * truth.world.latencyMs[1] : seedTimeoutMs)
    const since = Math.max(process.startedAt, truth.now - recoveryMs) - rejectionMemoryMs
    return findIndirectSeeds(process, others).some((seed) => (this.#rejectedAt.get(seed) ?? -Infinity) >= since)
  }

  /**
   * Returns the time until which `process` may wait for its seeds. It only waits if it isn't a seed itself, and none of
   * its seeds has been running since it started.
   */
  #getSeedWaitEnd(process: ProcessState): number {
    if (process.isOwnSeed || process.seedAddresses.length === 0) return -Infinity
    const seeds = this.#truth.processes.filter((other) => process.hasSeed(other))
    if (seeds.some(({ isRunning, startedAt }) => isRunning && startedAt <= process.startedAt)) return -Infinity
    // The wait starts again when a seed stops.
    const stopTimes = seeds.flatMap(({ lastStopAt, portClosedAt }) => [lastStopAt, portClosedAt])
    return Math.max(process.startedAt, ...stopTimes.filter(Number.isFinite)) + silentSeedsMs + founderGraceMs
  }

  #checkRejection(process: ProcessState, { code, isComplete }: FactOf<'unjoined'>): void {
    if (code === 'ERR_TIMEOUT') this.#checkGivingUp(process)
    else this.#check('rejected', !isComplete, () => `${process.label} is complete, although its seeds reject it`)
  }

  /** Checks that something explains why `joined()` rejected or, in 2.0.0, resolved while the peer was incomplete. */
  #checkGivingUp(process: ProcessState): void {
    const truth = this.#truth
    const { label, startedAt } = process
    const others = truth.processes.filter((other) => other !== process && other.portClosedAt >= startedAt)
    if ([process, ...findIndirectSeeds(process, others)].some((each) => startedAt < this.#getSeedWaitEnd(each))) {
      const ms = truth.now - startedAt
      return this.#check('patience', ms >= seedTimeoutMs, () => `${label} has given up after ${ms} ms`)
    }
    // 2.0.0 gives up if its requests are queued for 5 s on a saturated link.
    if (process.isOtherRelease && truth.wasOverloaded(process)) return this.#check.excuse('founding')
    const hadNetworkFault =
      truth.reach.faultsUntil >= startedAt || (process.usesDNSSeed && truth.reach.dnsOutage.until >= startedAt)
    const hadTrouble =
      hadNetworkFault || others.some(({ exitCount }) => exitCount > 0) || this.#mayAwaitRejectedPeer(process, others)
    this.#check('founding', hadTrouble, () => `${label} has given up without a fault`)
  }

  #checkResult(process: ProcessState, { isComplete, isFounder }: FactOf<'joined'>): void {
    const truth = this.#truth
    const { label, startedAt, isOtherRelease } = process
    const others = truth.processes.filter((other) => other !== process && other.portClosedAt >= startedAt)
    const rejectedAt = this.#rejectedAt.get(process) ?? -Infinity
    if (process.discoveredAt.size === 0 && rejectedAt >= Math.max(startedAt, truth.now - founderGraceMs)) {
      this.#check('rejected', !isComplete, () => `${label} is complete, although its seeds reject it`)
    }
    if (!isOtherRelease) this.#check('joinedComplete', isComplete, () => `${label} has joined, and is incomplete`)
    if (!isOtherRelease && process.usesDNSSeed && process.startedDuringDNSOutage) {
      const { since, until } = truth.reach.dnsOutage
      const isFailing = since <= startedAt && until === Infinity
      this.#check('discovery', !(isFounder && isFailing), () => `${label} has founded a cluster during a DNS outage`)
    }
    if (!isComplete) return this.#checkGivingUp(process)
    if (isFounder || process.discoveredAt.size === 0) this.#checkFounding(process, others)
    if (isFounder) return
    const donors = others.filter((other) => other.hasEverJoined || !other.isRunning)
    if (truth.hasExactTiming)
      this.#check('founding', donors.length > 0, () => `${label} is no founder, and had no donor`)
    // Check that a donor knows about the joining peer, except in two cases. A peer that is shutting down doesn't emit
    // `peer:new`, and a joining peer stops waiting for a donor that is slow or at capacity.
    const isWatched = others.every((other) => other.lastStopAt < startedAt && (other.isRunning || other.end !== 'stop'))
    if (!isWatched || !truth.hasExactTiming || truth.now - startedAt >= seedTimeoutMs)
      return this.#check.excuse('donorKnows')
    // Incarnations are start times in milliseconds, so a donor sees no restart if a simulated process is replaced
    // within a millisecond of its start.
    const twin = truth.processes.find((other) => other.name === process.name && other.startedAt > startedAt - 1)
    const since = (twin ?? process).startedAt
    const isKnown = donors.some(({ discoveredAt }) => (discoveredAt.get(process.name) ?? -Infinity) >= since)
    // Skip the check if the donors died before they discovered the joining peer, because its copy of the data is still
    // complete.
    const met = donors.filter(({ name }) => process.discoveredAt.has(name))
    const areGone = met.length > 0 && met.every(({ isRunning }) => !isRunning)
    if (!isKnown && areGone) return this.#check.excuse('donorKnows')
    this.#check('donorKnows', isKnown, () => `${label} has joined, and no complete peer knows it`)
  }

  #checkFounding(process: ProcessState, others: readonly ProcessState[]): void {
    const truth = this.#truth
    const { label, startedAt } = process
    // Skip this check after an `addPeer` call, which makes a peer that is alone start joining again.
    const donor = truth.lastAddPeerAt < startedAt ? truth.holders.findReachableDonor(process) : undefined
    this.#check('founding', donor === undefined, () => `${label} has founded a cluster beside ${donor?.label}`)
    const ms = truth.now - startedAt
    const founded = (): string => `${label} has founded a cluster after ${ms} ms`
    const isClosed = (address: string): boolean => !others.some(({ name }) => name === address)
    const { lookupsFailUntil } = truth.reach
    const hasUnresponsiveSeed = process.usesDNSSeed
      ? process.startedDuringDNSOutage && lookupsFailUntil === Infinity
      : process.seedAddresses.some(isClosed)
    if (hasUnresponsiveSeed || process.usesDNSSeed)
      this.#check('patience', truth.now >= startedAt + seedTimeoutMs, founded)
    if (hasUnresponsiveSeed) return
    const hasNoSeed = process.usesDNSSeed
      ? others.length === 0 && lookupsFailUntil < startedAt
      : process.seedAddresses.length === 0
    const isUndisturbed = truth.reach.isFaultFreeSince(startedAt) && truth.lastAddPeerAt < startedAt
    if (!hasNoSeed || process.exitCount > 0) return
    if (!truth.hasExactTiming || !isUndisturbed || process.discoveredAt.size > 0) return this.#check.excuse('founding')
    const limitMs = founderGraceMs + (process.usesDNSSeed ? dnsGraceMs : 0)
    this.#check('founding', ms <= limitMs + truth.maxDelaySince(startedAt), founded)
  }

  #checkStop(process: ProcessState): void {
    const truth = this.#truth
    const { label, startedAt, endedAt } = process
    const hasWarned = this.#warnedAtStop.has(process)
    if (hasWarned)
      this.#check('lastStop', this.#writers.has(process), () => `${label} warns of writes that it never made`)
    const ranSince = (at: number): boolean =>
      truth.processes.some((other) => other !== process && other.portClosedAt >= at)
    if (
      this.#setters.has(process) &&
      !process.usesDNSSeed &&
      process.seedAddresses.length > 0 &&
      !ranSince(startedAt)
    ) {
      this.#check('lastStop', hasWarned, () => `the writes of ${label} reached no peer, and stop() did not warn`)
    }
    if (ranSince(endedAt) || process.livePeersAtStop.length > 0) return
    // Skip the time limit if `stop()` has a reason to be slow: a peer that is still joining waits for its seeds, and a
    // dispatcher waits for its calls.
    if (!truth.hasExactTiming || process.joinedAt === Infinity || truth.world.features.includes('calls')) {
      return this.#check.excuse('lastStop')
    }
    const ms = truth.now - endedAt
    this.#check(
      'lastStop',
      ms <= maxLastPeerStopMs + truth.maxDelaySince(endedAt),
      () => `stop() of ${label} took ${ms} ms`,
    )
  }

  onSettled(views: ReadonlyMap<ProcessState, PeerSnapshot>): void {
    for (const process of views.keys()) {
      const hasJoined = process.joinedAt !== Infinity
      if (!hasJoined && !process.isOtherRelease) this.#checkJoinTime(process)
      else this.#check('joinTime', hasJoined, () => `joined() of ${process.label} has not resolved`)
    }
  }
}

/** Returns those of `others` that are seeds of `process`, seeds of those seeds, and so on. */
function findIndirectSeeds(process: ProcessState, others: readonly ProcessState[]): ProcessState[] {
  const reached = new Set([process])
  for (const each of reached) for (const other of others) if (each.hasSeed(other)) reached.add(other)
  return [...reached].slice(1)
}
