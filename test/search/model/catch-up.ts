import type { Fact, FactOf, PeerSnapshot } from '../facts.js'
import { convergenceTimeoutMs } from '../plan.js'
import type { RuleChecker } from './rules.js'
import { getOrCreate, type SubModel, type ProcessState, type RunGroundTruth } from './truth.js'

/**
 * Catching up is allowed to take this many times the ideal transfer time, plus `convergenceTimeoutMs`.
 * `test/search/README.md` explains why.
 */
const transferTimeFactor = 6
/** An event with a shorter lifetime can expire without being reported as missed. */
const minEventLifetimeMs = 10_000

interface Write {
  readonly writer: ProcessState
  readonly fact: FactOf<'set'>
}

/** How many bytes of one writer's data a reader is missing. */
interface Gap {
  readonly writer: ProcessState
  readonly reader: ProcessState
  readonly bytes: number
}

/**
 * The start of the catch-up phase. `at` is when the writes ended, and `neededMs` is how long the slowest link needs to
 * transfer the backlog.
 */
interface CatchUpStart {
  readonly at: number
  readonly neededMs: number
}

/** Checks how quickly peers on low-bandwidth links catch up once the writes have ended. */
export class CatchUpModel implements SubModel {
  readonly #truth: RunGroundTruth
  readonly #check: RuleChecker
  /**
   * The latest write to each key since the last `settle` step. The entry is undefined, and isn't checked, if the key
   * was deleted, has a TTL or has several writers.
   */
  readonly #latestWrites = new Map<string, Write | undefined>()
  /**
   * `#published` has each sender's events since the last `settle` step. `#received` has, for each receiver, the IDs of
   * the events that arrived and the number of missed events per sender.
   */
  readonly #published = new Map<ProcessState, FactOf<'said'>[]>()
  readonly #received = new Map<ProcessState, { readonly ids: Set<number>; readonly missed: Map<string, number> }>()
  readonly #views = new Map<ProcessState, PeerSnapshot>()
  #start: CatchUpStart | undefined

  constructor(truth: RunGroundTruth, check: RuleChecker) {
    this.#truth = truth
    this.#check = check
  }

  /** Whether a peer is still behind, and its time limit hasn't passed yet. */
  get isPending(): boolean {
    return this.#start !== undefined
  }

  onFact(fact: Fact, process: ProcessState): void {
    switch (fact.is) {
      case 'set':
      case 'deleted':
        return this.#recordWrite(fact, process)
      case 'said':
        if (fact.durationMs >= minEventLifetimeMs * this.#truth.slowness)
          getOrCreate(this.#published, process, () => []).push(fact)
        return
      case 'heard':
        return void this.#receivedBy(process).ids.add(fact.id)
      case 'missed': {
        const { missed } = this.#receivedBy(process)
        return void missed.set(fact.peer, (missed.get(fact.peer) ?? 0) + fact.count)
      }
      case 'polled':
        return void this.#views.set(process, fact.view)
      default:
    }
  }

  /**
   * Checks whether the peers have caught up, using the state that they reported in the latest poll. The time limit
   * starts at the first poll.
   */
  compare(): void {
    const truth = this.#truth
    const gaps = this.#findGaps()
    this.#views.clear()
    const { at, neededMs } = (this.#start ??= { at: truth.now, neededMs: this.#idealTransferMs(gaps) })
    const allowedMs = transferTimeFactor * neededMs + convergenceTimeoutMs * truth.slowness
    if (gaps.some(({ bytes }) => bytes > 0) && truth.now - at < allowedMs) return
    this.#start = undefined
    if (!this.#isGuaranteed(at)) return this.#check.excuse('catchUp')
    for (const { writer, reader, bytes } of gaps) {
      this.#check(
        'catchUp',
        bytes === 0,
        () =>
          `${reader.label} lacks ${bytes} bytes of ${writer.label} after ${Math.round(truth.now - at)} ms; ` +
          `the links needed ${Math.round(neededMs)} ms, so ${Math.round(allowedMs)} ms are allowed`,
      )
    }
  }

  onSettled(): void {
    this.#latestWrites.clear()
    this.#published.clear()
    this.#received.clear()
  }

  #recordWrite(fact: FactOf<'set' | 'deleted'>, writer: ProcessState): void {
    const place = `${fact.space} ${fact.space === 'keys' ? writer.number : ''} ${fact.key}`
    const isOwn = !this.#latestWrites.has(place) || this.#latestWrites.get(place)?.writer === writer
    const isPlain = fact.is === 'set' && fact.space !== 'beliefs' && fact.defaultAt === undefined
    this.#latestWrites.set(place, isOwn && isPlain && fact.ttlMs === Infinity ? { writer, fact } : undefined)
  }

  /**
   * Whether the time limit for catching up applies. It requires virtual time, a healed network, and no peer that
   * started since the last `settle` step.
   */
  #isGuaranteed(since: number): boolean {
    const truth = this.#truth
    const areSettled = truth.running().every((each) => truth.startedBeforeRound(each))
    return truth.hasExactTiming && truth.reach.hasHealedBy(since) && areSettled
  }

  /** Returns how many bytes each reader is missing from each peer that has written since the last `settle` step. */
  #findGaps(): Gap[] {
    const writes = [...this.#latestWrites.values()].filter((write) => write !== undefined)
    return [...this.#views.keys()].flatMap((writer) => {
      const own = writes.filter((write) => write.writer === writer).map(({ fact }) => fact)
      if (own.length === 0 && !this.#published.has(writer)) return []
      return [...this.#views].flatMap(([reader, view]) => {
        if (reader === writer) return []
        const lacks = ({ space, key, id, bytes }: FactOf<'set'>): boolean =>
          (space === 'maps' ? view.maps : view.keys.get(writer.name))?.get(key) !== id &&
          !reader.maySkipEntry(writer, key, bytes)
        return {
          writer,
          reader,
          bytes: totalBytes(own.filter(lacks)) + totalBytes(this.#outstandingEvents(writer, reader)),
        }
      })
    })
  }

  /** Returns the events that a reader has neither received nor reported as missed. */
  #outstandingEvents(writer: ProcessState, reader: ProcessState): FactOf<'said'>[] {
    const { ids, missed } = this.#receivedBy(reader)
    return (this.#published.get(writer) ?? [])
      .filter(({ id, bytes }) => !ids.has(id) && !reader.maySkipEntry(writer, '', bytes))
      .slice(missed.get(writer.name) ?? 0)
  }

  /** Returns how long the slowest link would take if each writer sent each reader its missing bytes exactly once. */
  #idealTransferMs(gaps: readonly Gap[]): number {
    const seconds = this.#truth.running().flatMap((each) => {
      const { sendBytesPerSecond = Infinity, receiveBytesPerSecond = Infinity } = this.#truth.reach.bandwidthOf(each)
      return [
        totalBytes(gaps.filter(({ writer }) => writer === each)) / sendBytesPerSecond,
        totalBytes(gaps.filter(({ reader }) => reader === each)) / receiveBytesPerSecond,
      ]
    })
    return 1_000 * Math.max(0, ...seconds)
  }

  #receivedBy(receiver: ProcessState): { readonly ids: Set<number>; readonly missed: Map<string, number> } {
    return getOrCreate(this.#received, receiver, () => ({ ids: new Set(), missed: new Map() }))
  }
}

function totalBytes(items: readonly { readonly bytes: number }[]): number {
  return items.reduce((sum, { bytes }) => sum + bytes, 0)
}
