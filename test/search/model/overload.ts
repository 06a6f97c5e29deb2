import type { Fact, PeerSnapshot } from '../facts.js'
import type { RuleChecker } from './rules.js'
import { getOrCreate, type SubModel, type ProcessState, type RunGroundTruth } from './truth.js'

interface Write {
  readonly id: number
  readonly bytes: number
}

/** The start of a `keepUp` step, with the writes that were current then. */
interface KeepUpStart {
  readonly at: number
  readonly writes: ReadonlyMap<ProcessState, ReadonlyMap<string, Write>>
}

/** Checks that peers join, and that none of their keys stays stale, while a writer outpaces the link. */
export class OverloadModel implements SubModel {
  readonly #truth: RunGroundTruth
  readonly #check: RuleChecker
  /** The latest write to each key since the last `settle` step, unless the key was deleted or has a TTL. */
  readonly #writes = new Map<ProcessState, Map<string, Write>>()
  readonly #views = new Map<ProcessState, PeerSnapshot>()
  #start: KeepUpStart | undefined

  constructor(truth: RunGroundTruth, check: RuleChecker) {
    this.#truth = truth
    this.#check = check
  }

  /** Whether a peer is still behind, and its time limit hasn't passed yet. */
  get isPending(): boolean {
    return this.#start !== undefined
  }

  onFact(fact: Fact, process: ProcessState): void {
    if (fact.is === 'polled') this.#views.set(process, fact.view)
    if ((fact.is !== 'set' && fact.is !== 'deleted') || fact.space !== 'keys') return
    const writes = getOrCreate(this.#writes, process, () => new Map())
    if (fact.is === 'set' && fact.ttlMs === Infinity) writes.set(fact.key, fact)
    else writes.delete(fact.key)
  }

  /** Checks the state that the peers reported in the latest poll. The time limit starts at the first poll. */
  compare(limitMs: number): void {
    const truth = this.#truth
    const running = truth.running()
    const start = (this.#start ??= {
      at: truth.now,
      writes: new Map(running.map((writer) => [writer, new Map(this.#writes.get(writer))])),
    })
    // A source that runs 2.0.0 sends no snapshots, and a reader that does asks for none.
    const isMixed = running.some(({ isOtherRelease }) => isOtherRelease)
    const stale = running.map((reader) => (isMixed ? undefined : this.#findStaleKey(reader, start)))
    const isBehind = running.some(({ joinedAt }) => joinedAt === Infinity) || stale.some((key) => key !== undefined)
    const ms = Math.round(truth.now - start.at)
    if (isBehind && ms < limitMs) return
    this.#start = undefined
    const isGuaranteed = truth.hasExactTiming && truth.isFaultFree
    for (const [i, { label, joinedAt }] of running.entries()) {
      if (!isGuaranteed) this.#check.excuse('overloadedJoin')
      else this.#check('overloadedJoin', joinedAt !== Infinity, () => `${label} is still joining after ${ms} ms`)
      if (!isGuaranteed || isMixed) this.#check.excuse('keysRefresh')
      else
        this.#check('keysRefresh', stale[i] === undefined, () => `${label} has not refreshed ${stale[i]} in ${ms} ms`)
    }
  }

  onSettled(): void {
    this.#writes.clear()
    this.#views.clear()
  }

  /** Describes a key that a reader lacks, or whose value was already replaced when the step started. */
  #findStaleKey(reader: ProcessState, start: KeepUpStart): string | undefined {
    for (const [writer, writes] of start.writes) {
      const ids = this.#views.get(reader)?.keys.get(writer.name)
      for (const [key, { id, bytes }] of writes)
        if ((ids?.get(key) ?? 0) < id && !reader.maySkipEntry(writer, key, bytes)) return `${key} of ${writer.label}`
    }
    return undefined
  }
}
