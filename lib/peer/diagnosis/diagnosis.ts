import type { RejectionCode } from '../../common/pure/rejection-code.js'
import type { TimerCoalescer } from '../../common/time/timer-coalescer.js'
import { printWarning } from '../../common/warnings.js'
import type { Notice } from '../../gossip/effects.js'
import type { LinkDown } from '../../net/transport.js'
import type { Problem } from '../health/problems.js'
import { checkDescriptors, findDescriptorShortage } from './descriptors.js'
import { LagCheck } from './lag.js'
import { LimitCheck } from './limits.js'
import { MissedEventCheck } from './missed-events.js'
import type { CheckDeps } from './deps.js'
import { ConnectivityCheck } from './paths.js'
import { RejectionCheck } from './rejections.js'
import { problemsAdvertisementKey, problemsAdvertisementName, decodeProblems, encodeProblems } from './reports.js'
import { SeedCheck } from './seeds.js'
import { StalledReplicationCheck } from './stalled-replication.js'

/** The dependencies of {@link Diagnosis}. */
export interface DiagnosisDeps extends CheckDeps {
  readonly coalescer: TimerCoalescer
  /** Whether the peer runs on the real clock. False for a simulated peer. */
  readonly isReal: boolean
  /** Publishes a value about this peer to all other peers. See `PeerPort.advertise`. */
  advertise(name: string, value: Uint8Array | undefined): boolean
}

interface Checks {
  readonly seeds: SeedCheck
  readonly paths: ConnectivityCheck
  readonly replication: StalledReplicationCheck
  readonly lag: LagCheck
  readonly rejections: RejectionCheck
  readonly limits: LimitCheck
  readonly missed: MissedEventCheck
}

const checkIntervalMs = 1_000
/**
 * A gap this long between checks or heartbeats means that the process stalled for about two seconds, which is enough
 * for other peers to suspect it of having failed.
 */
const stallThresholdMs = 2_500
/**
 * For this long after a stall, datagrams with an outdated timestamp are assumed to have waited in the socket buffer,
 * and aren't reported as clock skew.
 */
const staleDatagramGraceMs = 2_000

/** Checks for problems while a peer is running, and exchanges the results with the other peers. */
export class Diagnosis {
  readonly #deps: DiagnosisDeps
  /** The problems of other peers. Only peers with problems have an entry. */
  readonly #remoteProblems = new Map<string, readonly Problem[]>()
  #publishedRevision = 0
  #hasAdvertisedProblems = false
  /** The `subject` of each warning that has been printed, so that none is printed twice. */
  readonly #printedWarnings = new Set<string>()
  /** The diagnostic checks, or undefined while the peer isn't running. */
  #checks: Checks | undefined
  #cancelTimer: (() => void) | undefined
  #nextCheckAt = Infinity
  #checkedAt = Infinity
  #resumedAt = -Infinity

  constructor(deps: DiagnosisDeps) {
    this.#deps = deps
  }

  /** Returns the problems of this peer, or the problems that another live peer has reported. */
  problemsOf(peer: string): readonly Problem[] {
    const { view, problems } = this.#deps
    if (peer === view.name) return problems.active
    const reported = this.#remoteProblems.get(peer)
    const state = reported && view.peer(peer)?.state
    return reported && (state === 'alive' || state === 'suspect') ? reported : []
  }

  /** Lists the seeds and how each has responded. If the checks aren't running, it omits how their dials failed. */
  describeSeeds(): string {
    return (this.#checks?.seeds ?? new SeedCheck(this.#deps)).describe()
  }

  /**
   * Whether a datagram that was rejected for its timestamp probably went stale in the socket buffer while this process
   * was stalled. If so, it doesn't indicate clock skew.
   */
  isCausedByStall(code: RejectionCode): boolean {
    if (code !== 'security:clock') return false
    const now = this.#deps.clock.now()
    return this.#inactiveMs(now) >= stallThresholdMs || now < this.#resumedAt + staleDatagramGraceMs
  }

  started(): void {
    const deps = this.#deps
    deps.problems.isEnabled = true
    const lacksDescriptors = (peer: string): boolean => this.#hasDescriptorShortage(peer)
    this.#checks = {
      seeds: new SeedCheck(deps),
      paths: new ConnectivityCheck(deps, () => this.#peersUnableToReachUs(), lacksDescriptors),
      replication: new StalledReplicationCheck(deps, lacksDescriptors),
      lag: new LagCheck(deps),
      rejections: new RejectionCheck(deps),
      limits: new LimitCheck(deps),
      missed: new MissedEventCheck(deps, (peer) => this.problemsOf(peer)),
    }
    this.#scheduleCheck()
  }

  stopping(): void {
    const { problems } = this.#deps
    this.#cancelTimer?.()
    this.#nextCheckAt = this.#checkedAt = Infinity
    this.#checks?.missed.check()
    this.#checks = undefined
    problems.isEnabled = false
    problems.clear()
    // Publish the now empty problem list, because the local log survives a shutdown and would show old problems after a
    // restart.
    this.#publishProblems()
    this.#remoteProblems.clear()
  }

  notices(batch: readonly Notice[]): void {
    for (const notice of batch) {
      this.#applyRemoteProblems(notice)
      if (notice.kind === 'peer:start') this.#checks?.seeds.onPeerStart(notice.peer)
      else if (notice.kind === 'peer:stop') this.#checks?.seeds.onPeerStop(notice.peer, notice.reason)
      else if (notice.kind === 'founded') this.#checks?.seeds.onFounded(notice.unanswered)
      else if (notice.kind === 'missed') this.#checks?.missed.add(notice.peer)
    }
  }

  linkDown(peer: string, how: LinkDown): void {
    if (how === 'closed') return
    if (how === 'unreachable') checkDescriptors(this.#deps)
    this.#checks?.seeds.onDialFailed(peer, how)
    this.#checks?.paths.probe(peer)
  }

  /** Called when this peer or a remote peer has rejected a message or connection. */
  rejected(address: string, reason: string, code: RejectionCode): void {
    this.#checks?.seeds.onRejected(address, reason)
    if ((code === 'blocked' || code === 'security:closed') && this.#hasDescriptorShortage(address)) return
    this.#checks?.rejections.add(address, reason, code)
  }

  /** Whether connections to a peer fail because either side has run out of file descriptors. */
  #hasDescriptorShortage(peer: string): boolean {
    return findDescriptorShortage([...this.#deps.problems.active, ...this.problemsOf(peer)]) !== undefined
  }

  /** Publishes the problems of this peer if they have changed. */
  #publishProblems(): void {
    const deps = this.#deps
    const { revision } = deps.problems
    if (revision === this.#publishedRevision) return
    const value = encodeProblems(deps.problems.active)
    try {
      if ((value !== undefined || this.#hasAdvertisedProblems) && !deps.advertise(problemsAdvertisementName, value))
        return
      this.#hasAdvertisedProblems = value !== undefined
    } catch {
      // The problem list exceeds `maxValueBytes`. Remove the previously published list, which is now outdated.
      this.#hasAdvertisedProblems &&= !deps.advertise(problemsAdvertisementName, undefined)
    }
    this.#publishedRevision = revision
  }

  #applyRemoteProblems(notice: Notice): void {
    if (notice.kind === 'set' && notice.key === problemsAdvertisementKey)
      this.#remoteProblems.set(notice.peer, decodeProblems(notice.value))
    else if (
      notice.kind === 'peer:forgotten' ||
      (notice.kind === 'delete' && notice.key === problemsAdvertisementKey)
    ) {
      this.#remoteProblems.delete(notice.peer)
    }
  }

  #scheduleCheck(): void {
    const { clock, coalescer } = this.#deps
    const now = clock.now()
    this.#checkedAt = now
    // Keep a fixed schedule even if a check runs a little early or late, because the checks assume that exactly
    // `checkIntervalMs` has elapsed.
    this.#nextCheckAt =
      (Math.abs(now - this.#nextCheckAt) < checkIntervalMs / 2 ? this.#nextCheckAt : now) + checkIntervalMs
    this.#cancelTimer = coalescer.after(this.#nextCheckAt - now, () => this.#check())
  }

  #check(): void {
    const { clock, problems } = this.#deps
    const now = clock.now()
    const inactiveMs = this.#inactiveMs(now)
    const checks = this.#checks
    this.#scheduleCheck()
    if (inactiveMs >= stallThresholdMs) {
      // After a stall, skip most checks, because they would mistake unread input for a network problem. A process that
      // keeps stalling might never reach the `else` branch, so check for missed events here too.
      if (problems.counts.stall > 0) checks?.missed.check()
      this.#reportStall(inactiveMs, now)
    } else {
      checkDescriptors(this.#deps)
      checks?.seeds.check(checkIntervalMs)
      this.#warnIfNoLogger()
      checks?.paths.check(checkIntervalMs)
      checks?.replication.check(checkIntervalMs)
      checks?.lag.check(now)
      checks?.limits.check(now)
      checks?.missed.check()
      problems.expire()
    }
    this.#publishProblems()
  }

  /**
   * If there is no logger, prints a process warning that explains why the peer can't connect. It isn't recorded as a
   * problem, because metrics and the dashboard already show the cause as one.
   */
  #warnIfNoLogger(): void {
    if (!this.#deps.isReal || this.#deps.problems.hasLogger) return
    const shortage = findDescriptorShortage(this.#deps.problems.active)
    const warning = shortage ? ({ ...shortage, code: 'ERR_OVERLOAD' } as const) : this.#checks?.seeds.warning()
    if (warning === undefined || this.#printedWarnings.has(warning.subject)) return
    this.#printedWarnings.add(warning.subject)
    printWarning(warning)
  }

  /** Time since this process was last seen running. */
  #inactiveMs(now: number): number {
    return now - Math.max(this.#checkedAt, this.#deps.coalescer.lastAwakeAt)
  }

  #reportStall(inactiveMs: number, now: number): void {
    const { problems } = this.#deps
    // Estimate the stall's duration. On average, it started halfway between two heartbeats, so subtract half the
    // default heartbeat interval.
    const seconds = Math.round((inactiveMs - checkIntervalMs / 4) / 1_000)
    this.#resumedAt = now
    problems.extendAll(inactiveMs)
    problems.report({
      kind: 'stall',
      // Problems are deduplicated by `subject`. It contains the order of magnitude, so that a much longer stall is
      // reported as a new problem.
      subject: `from ${4 ** Math.floor(Math.log2(seconds) / 2)} s`,
      cause: `this process stood still for about ${seconds} s`,
      remedy:
        'look for synchronous code, a CPU limit, swapping or a paused machine; lower the concurrency of CPU-bound ' +
        'handlers',
    })
  }

  /** Returns the live peers that report being unable to reach this one. */
  #peersUnableToReachUs(): string[] {
    const { name } = this.#deps.view
    return [...this.#remoteProblems.keys()].filter((peer) =>
      this.problemsOf(peer).some(({ kind, subject }) => kind === 'address' && subject === name),
    )
  }
}
