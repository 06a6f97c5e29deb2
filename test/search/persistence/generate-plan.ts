/** Generates rounds of writes and faults, each followed by a restart of the whole cluster. */
import { randomChance, pick, seededRandom, shuffle, type Random } from '../../../lib/common/pure/random.js'
import { loweredPersistenceThresholds, loweredThresholds } from '../thresholds.js'
import { dayMs, type Plan, type Step, type World } from './plan.js'

const features = ['delete', 'ttl', 'default', 'add', 'earlyWrites', 'burst', 'crashLoop'] as const
const faults = ['restart', 'cycle', 'fullDisk', 'skew', 'stall', 'partition', 'idle', 'orphan'] as const

export function generatePlan(seed: number): Plan {
  const random = seededRandom(seed)
  const oneOf = <T>(...items: T[]): T => pick(random, items) as T
  const [hosts, disklessShare, loweredShare] = [oneOf(1, 2, 5, 5), oneOf(0, 0, 0.4), oneOf(0, 0.5, 0.8, 1)]
  const { sliceSteps, maxSmallTableKeys: maxFewKeys, pageBits, minDeletedBytes, minAbandonedRows } = loweredThresholds
  const values = {
    ...loweredPersistenceThresholds,
    sliceSteps,
    maxSmallTableKeys: maxFewKeys,
    pageBits,
    minDeletedBytes,
    minAbandonedRows,
  }
  const handoff = seededRandom(seed).fork('counter handoff')
  const handoffShare = pick(handoff, [0, 0.6, 1, 1]) as number
  const world: World = {
    seed,
    peers: Array.from({ length: oneOf(1, 2, 2, 3, 3, 5) }, (_, peer) => ({
      host: peer % hosts,
      persists: peer === 0 || !randomChance(random, disklessShare),
      ...(randomChance(handoff, handoffShare) && { counterHandoff: true }),
    })),
    thresholds: Object.fromEntries(
      Object.entries(values)
        .filter(() => randomChance(random, loweredShare))
        .map(([name, small]) => [name, oneOf(...small)]),
    ),
  }
  return { world, steps: new PersistenceStepGenerator(world, random.fork('steps')).generate(oneOf(2, 4, 8)) }
}

class PersistenceStepGenerator {
  readonly #random: Random
  readonly #peers: readonly number[]
  readonly #features: readonly (typeof features)[number][]
  readonly #faults: readonly (typeof faults)[number][]
  readonly #keyCount: number
  readonly #steps: Step[] = []

  constructor(world: World, random: Random) {
    this.#random = random
    this.#peers = [...world.peers.keys()]
    this.#features = features.filter(() => randomChance(random, 0.6))
    this.#faults = shuffle(random, [...faults]).slice(0, this.#oneOf(0, 1, 2, 3, faults.length))
    this.#keyCount = this.#oneOf(2, 8, 50)
  }

  generate(rounds: number): Step[] {
    for (let round = 0; round < rounds; round++) {
      // Leave some peers stopped for now, so that their disks are outdated when they start again.
      for (const peer of this.#shuffledPeers()) if (this.#withProbability(0.85)) this.#addStart(peer)
      if (this.#withProbability(0.3)) this.#steps.push({ op: 'settle' })
      for (let left = this.#oneOf(0, 5, 20, 50); left > 0; left--) this.#addAction(this.#oneOf(...this.#peers))
      const isSimultaneous = this.#withProbability(0.5)
      for (const peer of this.#shuffledPeers()) {
        if (this.#faults.includes('cycle') && this.#withProbability(0.5))
          this.#steps.push({ op: 'stop', peer }, { op: 'await', peer })
        else this.#addExit(peer)
        if (!isSimultaneous) this.#addDelay()
      }
      this.#steps.push({ op: 'downtime', ms: this.#oneOf(0, 1_000, 100_000, dayMs / 2, 3 * dayMs, 90 * dayMs) })
      if (this.#faults.includes('skew')) this.#addClockSkew(this.#oneOf(...this.#peers))
    }
    for (const peer of this.#shuffledPeers()) this.#addStart(peer)
    return this.#steps
  }

  #addAction(peer: number): void {
    if (this.#withProbability(0.15)) return this.#addFault(peer)
    const count = this.#features.includes('burst') && this.#withProbability(0.1) ? 40 : 1
    for (let i = 0; i < count; i++) this.#addWrite(peer)
    if (this.#withProbability(0.3)) this.#steps.push({ op: 'flush', peer })
    this.#addDelay()
  }

  #addWrite(peer: number): void {
    const kind = this.#oneOf('set', ...this.#features)
    const target = { peer, map: this.#oneOf('plain', 'brief'), key: `k${this.#random.below(this.#keyCount)}` }
    const value = { ...target, bytes: this.#oneOf(0, 0, 30, 2_000) }
    if (kind === 'add') this.#steps.push({ op: 'add', peer })
    else if (kind === 'delete') this.#steps.push({ op: 'delete', ...target })
    else if (kind === 'ttl')
      this.#steps.push({ op: 'set', ...value, ttlMs: this.#oneOf(50, 5_000, 600_000, 10 * dayMs) })
    else this.#steps.push({ op: kind === 'default' ? kind : 'set', ...value })
  }

  #addFault(peer: number): void {
    const steps = this.#steps
    switch (pick(this.#random, this.#faults)) {
      case 'restart':
        this.#addExit(peer)
        return this.#addStart(peer)
      case 'cycle':
        steps.push({ op: 'stop', peer })
        if (this.#withProbability(0.7)) steps.push({ op: 'await', peer })
        this.#addDelay()
        return void steps.push({ op: 'start', peer })
      case 'fullDisk':
        return void steps.push({ op: this.#oneOf('fillDisk', 'freeDisk', 'freeDisk'), peer })
      case 'skew':
        return this.#addClockSkew(peer)
      case 'stall':
        return void steps.push({ op: 'stall', peer, ms: this.#oneOf(5, 50, 3_000) })
      case 'partition':
        return void steps.push({ op: 'partition', peers: this.#peers.filter(() => this.#withProbability(0.5)) })
      case 'idle':
        return void steps.push({ op: 'wait', ms: this.#oneOf(6_000, 20_000, 70_000) })
      case 'orphan':
        if (this.#withProbability(0.3)) this.#addWriteAndKill(peer)
        return
      case undefined:
    }
  }

  /**
   * Saves a write during a partition and then kills the writer, so that other peers can only get the write from the
   * writer's file.
   */
  #addWriteAndKill(peer: number): void {
    this.#steps.push({ op: 'partition', peers: [peer] })
    this.#addWrite(peer)
    this.#steps.push({ op: 'flush', peer }, { op: 'await', peer }, { op: 'kill', peer }, { op: 'wait', ms: 310_000 })
  }

  #addClockSkew(peer: number): void {
    this.#steps.push({ op: 'skew', peer, ms: this.#oneOf(-1, 1) * this.#oneOf(2_000, 3_600_000, 40 * dayMs) })
  }

  #addStart(peer: number): void {
    while (this.#features.includes('crashLoop') && this.#withProbability(0.5)) {
      const ms = this.#random.below(this.#oneOf(150, 500)) / 10
      this.#steps.push({ op: 'spawn', peer }, { op: 'start', peer }, { op: 'wait', ms })
      this.#steps.push({ op: this.#oneOf('kill', 'powerOff'), peer })
    }
    this.#steps.push({ op: 'spawn', peer })
    while (this.#features.includes('earlyWrites') && this.#withProbability(0.5)) this.#addWrite(peer)
    this.#steps.push({ op: 'start', peer })
    if (this.#withProbability(0.4)) this.#steps.push({ op: 'await', peer })
    this.#addDelay()
  }

  #addExit(peer: number): void {
    const op = this.#oneOf('stop', 'flush', undefined)
    if (op !== undefined) {
      this.#steps.push({ op, peer })
      if (this.#withProbability(0.7)) this.#steps.push({ op: 'await', peer })
      else this.#addDelay()
    }
    this.#steps.push({ op: this.#oneOf('kill', 'powerOff', 'powerOff'), peer })
  }

  /**
   * Adds a random delay. It usually lasts only a few disk operations, so that the next step interrupts a load, a save
   * or a compaction.
   */
  #addDelay(): void {
    const ms = this.#random.below(10 * this.#oneOf(0.1, 2, 10, 10, 30, 200, 1_500)) / 10
    if (ms > 0) this.#steps.push({ op: 'wait', ms })
  }

  #shuffledPeers(): number[] {
    return shuffle(this.#random, [...this.#peers])
  }

  #withProbability(chance: number): boolean {
    return randomChance(this.#random, chance)
  }

  #oneOf<const T>(...items: T[]): T {
    return pick(this.#random, items) as T
  }
}
