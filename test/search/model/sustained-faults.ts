import type { Fact, FactOf, PeerSnapshot } from '../facts.js'
import { convergenceTimeoutMs, dialWindowMs } from '../plan.js'
import { isLiveEverywhere } from './lifetime.js'
import type { RuleChecker } from './rules.js'
import { getOrCreate, type SubModel, type ProcessState, type RunGroundTruth } from './truth.js'

/**
 * Maximum number of failed connection attempts to one address within `dialWindowMs`. Three retry timers can target the
 * same address: 14 attempts because it is a seed, 8 because it is a neighbor and, if UDP is disabled, 23 to gossip with
 * it as a dead member.
 */
const maxFailedConnects = 50

interface Write {
  readonly writer: ProcessState
  readonly fact: FactOf<'set' | 'said'>
}

/**
 * Checks the rules that apply during one long-lasting fault: a peer that can't receive (a "deaf" peer), a small MTU, or
 * a seed peer that is down. A process is **healthy** if it started before the round and isn't deaf. If the round has
 * any other network fault or a stall, only the rate of connection attempts is checked.
 */
export class SustainedFaultModel implements SubModel {
  readonly #truth: RunGroundTruth
  readonly #check: RuleChecker
  /**
   * The writes since the last `settle` step, by key or event ID. An entry is undefined, and isn't checked, if its key
   * was changed more than once.
   */
  readonly #writes = new Map<string, Write | undefined>()
  /**
   * What each process has received since the last `settle` step: the ID of each event that arrived, and the name of
   * each sender whose events it reported as missed.
   */
  readonly #received = new Map<ProcessState, Set<number | string>>()

  constructor(truth: RunGroundTruth, check: RuleChecker) {
    this.#truth = truth
    this.#check = check
  }

  onFact(fact: Fact, process: ProcessState): void {
    switch (fact.is) {
      case 'dialled':
        return this.#check(
          'dialRate',
          fact.count <= maxFailedConnects,
          () =>
            `${process.label} has dialled ${fact.address} in vain ${fact.count} times in ${Math.round(fact.ms)} ms; ` +
            `${maxFailedConnects} are allowed in ${dialWindowMs} ms`,
        )
      case 'set':
      case 'deleted': {
        const place = `${fact.space} ${fact.space === 'keys' ? process.number : ''} ${fact.key}`
        const isPlain = fact.is === 'set' && fact.space !== 'beliefs' && fact.defaultAt === undefined
        return void this.#writes.set(place, isPlain && !this.#writes.has(place) ? { writer: process, fact } : undefined)
      }
      case 'said':
        return void this.#writes.set(String(fact.id), { writer: process, fact })
      case 'heard':
      case 'missed':
        return void getOrCreate(this.#received, process, () => new Set()).add(fact.is === 'heard' ? fact.id : fact.peer)
      case 'peer:start':
      case 'peer:stop':
        return this.#checkMembershipChange(fact, process)
      case 'inspected':
        return this.#checkView(fact.view, process)
      default:
    }
  }

  onSettled(): void {
    this.#writes.clear()
    this.#received.clear()
  }

  /**
   * Checks `peer:start` and `peer:stop` events while one peer can't receive. At other times, `membership.ts` checks
   * them.
   */
  #checkMembershipChange(fact: { readonly is: string; readonly peer: string }, observer: ProcessState): void {
    const deaf = this.#findInboundBlockedProcess()?.process
    const peer = this.#truth.findByName(fact.peer)
    if (deaf === undefined || peer === undefined || !this.#isHealthy(observer)) return
    if (peer === deaf) {
      this.#check('deafPeer', fact.is === 'peer:stop', () => `${observer.label} takes the deaf ${deaf.label} back`)
    } else if (fact.is === 'peer:stop' && peer.isRunning) {
      this.#check('healthyMembers', false, () => `${observer.label} drops ${peer.label}, while ${deaf.label} is deaf`)
    }
  }

  #checkView(view: PeerSnapshot, observer: ProcessState): void {
    const truth = this.#truth
    const deaf = this.#findInboundBlockedProcess()
    if (!this.#isHealthy(observer)) return
    if (!truth.hasExactTiming || (deaf === undefined && !truth.reach.isFaultFreeSince(truth.settledAt))) {
      return this.#check.excuse('healthyMembers')
    }
    if (deaf !== undefined && this.#hasHadTimeToConverge(deaf.since)) {
      const lists = (): string =>
        `${observer.label} lists ${deaf.process.label}, deaf for ${this.#formatAge(deaf.since)}`
      this.#check('deafPeer', !view.live.includes(deaf.process.name), lists)
    }
    const others = truth.running().filter((other) => other !== observer && this.#isHealthy(other))
    for (const { name, label } of others) {
      this.#check('healthyMembers', view.live.includes(name), () => `${observer.label} does not list ${label}`)
    }
    for (const write of this.#writes.values()) {
      if (write !== undefined && others.includes(write.writer)) this.#checkWrite(write, view, observer)
    }
  }

  #checkWrite({ writer, fact }: Write, view: PeerSnapshot, observer: ProcessState): void {
    const { at, id, bytes } = fact
    const [space, key, ms] =
      fact.is === 'set' ? [fact.space, fact.key, fact.ttlMs] : (['events', '', fact.durationMs] as const)
    if (!this.#hasHadTimeToConverge(at)) return
    if (!isLiveEverywhere(this.#truth, { at, expiresAt: at + ms })) return
    const heard = this.#received.get(observer)
    const ids = space === 'maps' ? view.maps : view.keys.get(writer.name)
    const hasArrived = space === 'events' ? heard?.has(id) === true : ids?.get(key) === id
    const isAtLimit =
      observer.maySkipEntry(writer, key, bytes) || (space === 'events' && heard?.has(writer.name) === true)
    if (!hasArrived && isAtLimit) return this.#check.excuse('healthyWrites')
    this.#check(
      'healthyWrites',
      hasArrived,
      () =>
        `${observer.label} lacks ${id} in ${space} of ${writer.label}, of up to ${bytes} bytes, ` +
        `after ${this.#formatAge(at)}`,
    )
  }

  /**
   * Returns the process whose inbound traffic is blocked. Returns undefined if there has been any other fault, process
   * start or process exit since the last `settle` step.
   */
  #findInboundBlockedProcess(): { readonly process: ProcessState; readonly since: number } | undefined {
    const truth = this.#truth
    const { inboundOutage } = truth.reach
    if (inboundOutage === undefined || !truth.hasExactTiming) return undefined
    const process = truth.findByName(inboundOutage.name)
    const isUnchanged = (each: ProcessState): boolean =>
      each.isRunning ? truth.startedBeforeRound(each) : each.portClosedAt < truth.settledAt
    return process?.isRunning === true && truth.processes.every(isUnchanged)
      ? { process, since: inboundOutage.since }
      : undefined
  }

  #isHealthy(process: ProcessState): boolean {
    return (
      process.isRunning &&
      this.#truth.startedBeforeRound(process) &&
      process.name !== this.#truth.reach.inboundOutage?.name
    )
  }

  /**
   * Whether `convergenceTimeoutMs` has passed since `at`. The elapsed time is rounded, because virtual time has
   * fractional milliseconds.
   */
  #hasHadTimeToConverge(at: number): boolean {
    return Math.round(this.#truth.now - at) >= convergenceTimeoutMs * this.#truth.slowness
  }

  #formatAge(at: number): string {
    return `${Math.round(this.#truth.now - at)} ms`
  }
}
