import type { Fact, FactOf, PeerSnapshot } from '../facts.js'
import { isLiveEverywhere, hasExpiredEverywhere, type Expiring } from './lifetime.js'
import type { RuleChecker, Rule } from './rules.js'
import { getOrCreate, findValueWriter, type SubModel, type ProcessState, type RunGroundTruth } from './truth.js'

/** How long a joining peer waits for rewritten keys from a 2.0.0 peer. */
const oldSourceTimeoutMs = 10_000

interface Write extends Expiring {
  readonly id: number
  readonly key: string
  readonly bytes: number
  /**
   * `presentSince` is the start of the period in which the key has always had a value with no TTL. `maxBytes` is the
   * size of the key's largest value since it was last deleted.
   */
  readonly presentSince: number
  readonly maxBytes: number
  deletedAt: number
}

/** The changes to one peer's keys that a process's event handlers have reported. */
interface HandlerReports {
  /**
   * The ID of the latest reported value for each key. The ID is negated once a handler has correctly reported that
   * value as deleted.
   */
  readonly latest: Map<string, number>
  /** The copy of the keys that an application would build from its `know` and `delete` handlers. */
  readonly copy: Map<string, number>
  /** The ID of the most recently reported value, across all keys. */
  lastId: number
}

/** The longest time that a peer's death can go undetected. The check adds this to `forgetAfterMS`. */
const maxDetectionMs = 30_000

/** Checks per-peer keys by comparing what peers report with a plain `Map` of each process's writes. */
export class KeyModel implements SubModel {
  readonly #truth: RunGroundTruth
  readonly #check: RuleChecker
  readonly #writes = new Map<number, Write>()
  readonly #currentWrites = new Map<ProcessState, Map<string, Write>>()
  readonly #reports = new Map<ProcessState, Map<string, HandlerReports>>()
  /** When each process last changed each of its keys. */
  readonly #changedAt = new Map<ProcessState, Map<string, number>>()

  constructor(truth: RunGroundTruth, check: RuleChecker) {
    this.#truth = truth
    this.#check = check
  }

  onFact(fact: Fact, process: ProcessState): void {
    if ('view' in fact) this.#checkView(fact, process)
    else if (fact.is === 'started') this.#reports.delete(process)
    else if (fact.is === 'peer:new') this.#reportsOf(process, fact.peer).lastId = 0
    if (!('space' in fact) || fact.space !== 'keys') return
    if (fact.is === 'saw') return this.#checkHandlerReport(fact, process)
    const { key, at } = fact
    const current = this.#keysOf(process)
    getOrCreate(this.#changedAt, process, () => new Map()).set(key, at)
    if (fact.is === 'set') {
      const { id, bytes, ttlMs } = fact
      const before = current.get(key)
      const presentSince = ttlMs === Infinity ? Math.min(at, before?.presentSince ?? at) : Infinity
      const maxBytes = Math.max(bytes, before?.maxBytes ?? 0)
      const write = { id, key, bytes, at, expiresAt: at + ttlMs, presentSince, maxBytes, deletedAt: Infinity }
      this.#writes.set(fact.id, write)
      current.set(key, write)
    } else {
      const write = current.get(key)
      if (write !== undefined) write.deletedAt = at
      current.delete(key)
    }
  }

  #checkHandlerReport({ peer, key, id, at }: FactOf<'saw'>, observer: ProcessState): void {
    if (peer === observer.name) return
    const truth = this.#truth
    const reports = this.#reportsOf(observer, peer)
    const before = reports.latest.get(key) ?? 0
    if (id === undefined) {
      reports.copy.delete(key)
      if ((this.#writes.get(before)?.deletedAt ?? Infinity) <= at) reports.latest.set(key, -before)
      return
    }
    const seen = `know of ${observer.label} reports ${key} of ${peer} as ${id}`
    const write = this.#findWrite(peer, key, id, () => seen)
    if (write === undefined) return
    // If a size limit made the peer skip a key, that key arrives later and out of order, when capacity becomes
    // available or the key's owner returns.
    const mayBeRefilled = ['maxStateBytes', 'source'].some((cause) => observer.omissions.own.has(cause)) && id > before
    if (mayBeRefilled && id < reports.lastId) this.#check.excuse('keyOrder')
    else this.#check('keyOrder', id > reports.lastId, () => `${seen}, after value ${reports.lastId}`)
    this.#check('keyReturns', id >= Math.abs(before) && id !== -before, () => `${seen}, which it knew to be gone`)
    // A deleted value can reappear if it is relayed by a peer that missed the deletion. This is only allowed while the
    // key's owner is running or hasn't been forgotten yet.
    const forgetMs = Math.max(...truth.world.profiles.map(({ forgetAfterMS }) => forgetAfterMS))
    const ageMs = at - write.deletedAt
    const isTimely =
      ageMs < forgetMs + maxDetectionMs * truth.slowness || findValueWriter(truth, id)?.isRunning === true
    this.#check('keyReturns', isTimely, () => `${seen}, deleted ${ageMs} ms ago`)
    this.#check('keyReturns', !hasExpiredEverywhere(truth, write), () => `${seen}, which expired at ${write.expiresAt}`)
    reports.lastId = id
    reports.latest.set(key, id)
    reports.copy.set(key, id)
  }

  #findWrite(owner: string, key: string, id: number, seen: () => string): Write | undefined {
    const write = this.#writes.get(id)
    const isTrue = write?.key === key && findValueWriter(this.#truth, id)?.name === owner
    this.#check('intact', isTrue, () => `${seen()}, which was not written there`)
    return isTrue ? write : undefined
  }

  #checkView(fact: Extract<Fact, { view: PeerSnapshot }>, observer: ProcessState): void {
    const { view } = fact
    const truth = this.#truth
    for (const [owner, ids] of view.keys) {
      for (const [key, id] of ids) {
        const seen = (): string => `${observer.label} reads ${key} of ${owner} as ${id}`
        const write = this.#findWrite(owner, key, id, seen)
        if (write === undefined || write.expiresAt === Infinity) continue
        this.#check(
          'keyReturns',
          !hasExpiredEverywhere(truth, write),
          () => `${seen()}, which expired at ${write.expiresAt}`,
        )
      }
    }
    this.#compareKeys('ownKeys', observer, view, observer)
    if (fact.is !== 'joined') return
    const mustHold = truth.holders.mustHaveData(observer, fact)
    for (const owner of truth.running()) {
      if (!truth.startedBeforeRound(owner)) continue
      if (!mustHold || truth.mayBeForgotten(owner)) {
        this.#check.excuse('joinedKeys')
        continue
      }
      this.#check('joinedKeys', view.keys.has(owner.name), () => `${observer.label} does not know ${owner.label}`)
      this.#compareKeys('joinedKeys', observer, view, owner, truth.settledAt)
      if (fact.isComplete) this.#checkHotKeys(observer, view, owner)
    }
  }

  /**
   * Checks that a newly joined peer isn't missing keys that were being overwritten. If a key existed when the peer
   * started and has only been overwritten since, the peer must have either an old or a new value for it. A donor other
   * than the owner can lag, so it is only known to have the keys from the last `settle` step.
   */
  #checkHotKeys(observer: ProcessState, view: PeerSnapshot, owner: ProcessState): void {
    const truth = this.#truth
    const ids = view.keys.get(owner.name)
    const isDonor = truth.isFaultFree && observer.seedAddresses.length === 1 && observer.seeds.includes(owner)
    const existedAt = isDonor ? Math.max(observer.startedAt, truth.settledAt) : truth.settledAt
    const isExcused = this.#mayHaveOldGap(observer)
    for (const { key, at, presentSince, maxBytes } of this.#keysOf(owner).values()) {
      if (at < truth.settledAt || presentSince >= existedAt) continue
      const lacks = (): string => `${observer.label} lacks ${key} of ${owner.label}`
      if (isExcused || observer.maySkipEntry(owner, key, maxBytes)) this.#check.excuse('joinedHotKeys')
      else this.#check('joinedHotKeys', ids?.has(key) === true, lacks)
    }
  }

  /**
   * Whether an overloaded join may have finished without the overwritten keys by design, because the peer runs 2.0.0 or
   * has reached its time limit for copying from one that does.
   */
  #mayHaveOldGap(observer: ProcessState): boolean {
    const truth = this.#truth
    const hadOldSource = truth.processes.some(
      ({ isOtherRelease, name, portClosedAt }) =>
        isOtherRelease && portClosedAt >= observer.startedAt && observer.discoveredAt.has(name),
    )
    const hasWaited = truth.now - observer.startedAt >= oldSourceTimeoutMs
    return (observer.isOtherRelease || (hadOldSource && hasWaited)) && truth.wasOverloaded(observer)
  }

  onSettled(views: ReadonlyMap<ProcessState, PeerSnapshot>): void {
    const truth = this.#truth
    const leavers = truth.processes.filter(
      (owner) => owner.end === 'stop' && owner.endedAt >= truth.settledAt && truth.findByName(owner.name) === owner,
    )
    for (const [observer, view] of views) {
      for (const owner of views.keys()) this.#compareKeys('keysAgree', observer, view, owner)
      for (const owner of leavers) {
        const wasThere =
          observer.joinedAt < owner.startedAt || (truth.startedBeforeRound(observer) && truth.startedBeforeRound(owner))
        const isHeir =
          truth.holders.getHandoffRecipients(owner).includes(observer) && owner.consideredAliveAtStop(observer)
        const isDue = isHeir || (wasThere && owner.hasHandedOff)
        if (isDue && view.keys.has(owner.name)) this.#compareKeys('lastKeys', observer, view, owner)
        else if (wasThere) this.#check.excuse('lastKeys')
      }
      if (observer.listens) this.#checkHandlerCopies(observer, view)
    }
  }

  /**
   * Compares the copy of `owner`'s keys that `observer` has with the actual keys, skipping any that `owner` has changed
   * since `until`.
   */
  #compareKeys(rule: Rule, observer: ProcessState, view: PeerSnapshot, owner: ProcessState, until = Infinity): void {
    const ids = view.keys.get(owner.name) ?? new Map<string, number>()
    const current = this.#keysOf(owner)
    const changedAt = this.#changedAt.get(owner)
    const { settledAt } = this.#truth
    const compare = (key: string): void => {
      if (until !== Infinity && (changedAt?.get(key) ?? 0) >= until) return
      const write = current.get(key)
      const id = ids.get(key)
      const isRight =
        id === write?.id || (id === undefined && write !== undefined && !isLiveEverywhere(this.#truth, write))
      const reads = (): string => `${observer.label} reads ${key} of ${owner.label} as ${id} instead of ${write?.id}`
      if (isRight || id !== undefined || !observer.maySkipEntry(owner, key, write?.bytes ?? 0)) {
        return this.#check(rule, isRight, reads)
      }
      const hasMet = rule === 'keysAgree' && this.#truth.isMembershipStable && (write?.at ?? 0) > settledAt
      const isReported = observer.omissions.own.size > 0 && (!hasMet || owner.omissions.others.size > 0)
      this.#check('omission', isReported, () => `${reads()}, without a report`)
    }
    for (const key of current.keys()) compare(key)
    for (const key of ids.keys()) if (!current.has(key)) compare(key)
  }

  #checkHandlerCopies(observer: ProcessState, view: PeerSnapshot): void {
    for (const peer of new Set([...view.keys.keys(), ...(this.#reports.get(observer)?.keys() ?? [])])) {
      if (peer === observer.name) continue
      const { copy } = this.#reportsOf(observer, peer)
      const ids = view.keys.get(peer)
      for (const key of new Set([...copy.keys(), ...(ids?.keys() ?? [])])) {
        const [reported, read] = [copy.get(key), ids?.get(key)]
        const write = this.#writes.get(reported ?? 0)
        const isEnding =
          write !== undefined && !isLiveEverywhere(this.#truth, write) && !hasExpiredEverywhere(this.#truth, write)
        this.#check(
          'handlers',
          reported === read || isEnding,
          () => `${observer.label} reads ${key} of ${peer} as ${read}, but its handlers reported ${reported}`,
        )
      }
    }
  }

  #keysOf(process: ProcessState): Map<string, Write> {
    return getOrCreate(this.#currentWrites, process, () => new Map())
  }

  #reportsOf(observer: ProcessState, peer: string): HandlerReports {
    const byPeer = getOrCreate(this.#reports, observer, () => new Map())
    return getOrCreate(byPeer, peer, () => ({ latest: new Map(), copy: new Map(), lastId: 0 }))
  }
}
