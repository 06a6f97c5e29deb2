import type { RejectionCause } from '../../common/pure/rejection-cause.js'
import type { Pulse } from '../../common/time/pulse.js'
import { printWarning } from '../../common/warnings.js'
import type { Notice } from '../../gossip/effects.js'
import type { LinkDown } from '../../net/transport.js'
import type { Problem } from '../health/problems.js'
import { checkDescriptors, shortageIn } from './descriptors.js'
import { LagCheck } from './lag.js'
import { LimitCheck } from './limits.js'
import { MissedEventCheck } from './missed-events.js'
import type { CheckDeps } from './deps.js'
import { PathCheck } from './paths.js'
import { RefusalCheck } from './refusals.js'
import { advertKey, advertName, decodeProblems, encodeProblems } from './reports.js'
import { SeedCheck } from './seeds.js'
import { StandstillCheck } from './standstill.js'

/** What a {@link Diagnosis} uses of its peer. */
export interface DiagnosisDeps extends CheckDeps {
  readonly pulse: Pulse
  /** False for a simulated peer. */
  readonly isReal: boolean
  /** See `PeerPort.advertise`. */
  advertise(name: string, value: Uint8Array | undefined): boolean
}

interface Checks {
  readonly seeds: SeedCheck
  readonly paths: PathCheck
  readonly standstill: StandstillCheck
  readonly lag: LagCheck
  readonly refusals: RefusalCheck
  readonly limits: LimitCheck
  readonly missed: MissedEventCheck
}

/** Interval of the checks. */
const checkMs = 1_000
/**
 * This long without a check or heartbeat means a stall of about two seconds, after which other peers suspect this peer.
 */
const stallMsMin = 2_500
/** After a stall, the datagrams that waited in the socket are read within this time. */
const backlogMs = 2_000

/** Looks for problems while a peer runs, and exchanges them with the other peers. */
export class Diagnosis {
  readonly #deps: DiagnosisDeps
  /** The problems of other peers. Only peers with problems have an entry. */
  readonly #reported = new Map<string, readonly Problem[]>()
  #publishedRevision = 0
  #isAdvertised = false
  /** The subjects of the warnings that were printed. */
  readonly #warned = new Set<string>()
  /** Set while the peer runs. */
  #checks: Checks | undefined
  #cancel: (() => void) | undefined
  #dueAt = Infinity
  #checkedAt = Infinity
  #wokeAt = -Infinity

  constructor(deps: DiagnosisDeps) {
    this.#deps = deps
  }

  /** The problems of this peer, or those that another live peer has reported. */
  of(peer: string): readonly Problem[] {
    const { view, problems } = this.#deps
    if (peer === view.name) return problems.standing
    const reported = this.#reported.get(peer)
    const state = reported && view.peer(peer)?.state
    return reported && (state === 'alive' || state === 'suspect') ? reported : []
  }

  /** Whether a local stall explains a rejection, because the datagram went stale in the socket buffer. */
  explains(cause: RejectionCause): boolean {
    if (cause !== 'security:clock') return false
    const now = this.#deps.clock.now()
    return this.#stillMs(now) >= stallMsMin || now < this.#wokeAt + backlogMs
  }

  started(): void {
    const deps = this.#deps
    deps.problems.isWatching = true
    const lacksDescriptors = (peer: string): boolean => this.#lacksDescriptors(peer)
    this.#checks = {
      seeds: new SeedCheck(deps),
      paths: new PathCheck(deps, () => this.#complainants(), lacksDescriptors),
      standstill: new StandstillCheck(deps, lacksDescriptors),
      lag: new LagCheck(deps),
      refusals: new RefusalCheck(deps),
      limits: new LimitCheck(deps),
      missed: new MissedEventCheck(deps, (peer) => this.of(peer)),
    }
    this.#arm()
  }

  stopping(): void {
    const { problems } = this.#deps
    this.#cancel?.()
    this.#dueAt = this.#checkedAt = Infinity
    this.#checks?.missed.check()
    this.#checks = undefined
    problems.isWatching = false
    problems.clear()
    // Publishes the empty list, because the local log survives a shutdown and would show old problems after a restart.
    this.#publish()
    this.#reported.clear()
  }

  notices(batch: readonly Notice[]): void {
    for (const notice of batch) {
      this.#takeReport(notice)
      if (notice.kind === 'peer:start') this.#checks?.seeds.met(notice.peer)
      else if (notice.kind === 'peer:stop') this.#checks?.seeds.lost(notice.peer, notice.reason)
      else if (notice.kind === 'founded') this.#checks?.seeds.founded(notice.unanswered)
      else if (notice.kind === 'missed') this.#checks?.missed.add(notice.peer)
    }
  }

  linkDown(peer: string, how: LinkDown): void {
    if (how === 'closed') return
    if (how === 'unreachable') checkDescriptors(this.#deps)
    this.#checks?.seeds.failed(peer, how)
    this.#checks?.paths.doubt(peer)
  }

  /** A message or connection was refused, at either end. */
  rejected(address: string, reason: string, cause: RejectionCause): void {
    this.#checks?.seeds.rejected(address, reason)
    if ((cause === 'blocked' || cause === 'security:closed') && this.#lacksDescriptors(address)) return
    this.#checks?.refusals.add(address, reason, cause)
  }

  /** Whether connections to a peer fail because either side has run out of file descriptors. */
  #lacksDescriptors(peer: string): boolean {
    return shortageIn([...this.#deps.problems.standing, ...this.of(peer)]) !== undefined
  }

  /** Publishes the problems of this peer if they have changed. */
  #publish(): void {
    const deps = this.#deps
    const { revision } = deps.problems
    if (revision === this.#publishedRevision) return
    const value = encodeProblems(deps.problems.standing)
    try {
      if ((value !== undefined || this.#isAdvertised) && !deps.advertise(advertName, value)) return
      this.#isAdvertised = value !== undefined
    } catch {
      // a small maxValueBytes has no room for the list, and an outdated list must not stay
      this.#isAdvertised &&= !deps.advertise(advertName, undefined)
    }
    this.#publishedRevision = revision
  }

  #takeReport(notice: Notice): void {
    if (notice.kind === 'set' && notice.key === advertKey) this.#reported.set(notice.peer, decodeProblems(notice.value))
    else if (notice.kind === 'peer:forgotten' || (notice.kind === 'delete' && notice.key === advertKey)) {
      this.#reported.delete(notice.peer)
    }
  }

  #arm(): void {
    const { clock, pulse } = this.#deps
    const now = clock.now()
    this.#checkedAt = now
    // Checks keep a fixed rhythm even if one runs a little early or late, because they measure time in intervals.
    this.#dueAt = (Math.abs(now - this.#dueAt) < checkMs / 2 ? this.#dueAt : now) + checkMs
    this.#cancel = pulse.after(this.#dueAt - now, () => this.#check())
  }

  #check(): void {
    const { clock, problems } = this.#deps
    const now = clock.now()
    const stillMs = this.#stillMs(now)
    const checks = this.#checks
    this.#arm()
    if (stillMs >= stallMsMin) {
      // The other checks are skipped: they would blame the network for input that this process has not read yet.
      // A process that stalls again and again may never reach the other branch.
      if (problems.counts.stall > 0) checks?.missed.check()
      this.#stalled(stillMs, now)
    } else {
      checkDescriptors(this.#deps)
      checks?.seeds.check(checkMs)
      this.#warnWithoutLogger()
      checks?.paths.check(checkMs)
      checks?.standstill.check(checkMs)
      checks?.lag.check(now)
      checks?.limits.check(now)
      checks?.missed.check()
      problems.expire()
    }
    this.#publish()
  }

  /** Prints why the peer can't connect. Metrics and the dashboard already show that as a problem. */
  #warnWithoutLogger(): void {
    if (!this.#deps.isReal || this.#deps.problems.hasLogger) return
    const shortage = shortageIn(this.#deps.problems.standing)
    const warning = shortage ? ({ ...shortage, code: 'ERR_OVERLOAD' } as const) : this.#checks?.seeds.warning()
    if (warning === undefined || this.#warned.has(warning.subject)) return
    this.#warned.add(warning.subject)
    printWarning(warning)
  }

  /** Time since this process was last seen running. */
  #stillMs(now: number): number {
    return now - Math.max(this.#checkedAt, this.#deps.pulse.beatAt)
  }

  #stalled(stillMs: number, now: number): void {
    const { problems } = this.#deps
    // On average, the stall began halfway between two heartbeats.
    const seconds = Math.round((stillMs - checkMs / 4) / 1_000)
    this.#wokeAt = now
    problems.postpone(stillMs)
    problems.report({
      kind: 'stall',
      // The subject names the order of magnitude, so that a much longer stall is reported as a new problem.
      subject: `from ${4 ** Math.floor(Math.log2(seconds) / 2)} s`,
      cause: `this process stood still for about ${seconds} s`,
      remedy:
        'look for synchronous code, a CPU limit, swapping or a paused machine; lower the concurrency of CPU-bound ' +
        'handlers',
    })
  }

  /** The live peers that cannot reach this one. */
  #complainants(): string[] {
    const { name } = this.#deps.view
    return [...this.#reported.keys()].filter((peer) =>
      this.of(peer).some(({ kind, subject }) => kind === 'address' && subject === name),
    )
  }
}
