import type { Fact, FactOf, PeerSnapshot } from '../facts.js'
import { maxHarmlessStallMs } from '../operator.js'
import { timingPresets, type World } from '../plan.js'
import { idsPerProcess } from '../values.js'
import { DataHolders } from './holders.js'
import { ProcessState } from './process.js'
import { Reachability } from './reachability.js'

export type { ProcessState }

/**
 * The longest time that a network fault can delay a message. A stalled connection breaks sooner than this, and `clog`
 * steps are shorter.
 */
const maxFaultDelayMs = 30_000
/**
 * The longest time that a message can be queued on a low-bandwidth link. No test keeps its links throttled for longer
 * than this.
 */
const maxThrottleDelayMs = 600_000

/** A part of the model that checks the rules for one feature. */
export interface SubModel {
  /**
   * Called for each fact (an action or observation that a process reported), before {@link RunGroundTruth} is updated
   * with it.
   */
  onFact(fact: Fact, process: ProcessState): void
  onSettled(views: ReadonlyMap<ProcessState, PeerSnapshot>): void
}

/**
 * Records what actually happened in a run: which processes ran, and which faults occurred.
 *
 * A run is divided into **rounds**. Each ends with a `settle` step, which removes all faults and waits for the cluster
 * to converge. After a fault, `reach` and `holders` determine which guarantees still apply for the rest of the round.
 */
export class RunGroundTruth {
  readonly world: World
  /** Whether times are exact, which they are only in a simulation. See `Stage.hasExactTiming`. */
  readonly hasExactTiming: boolean
  readonly slowness: number
  readonly processes: ProcessState[] = []
  readonly reach: Reachability
  readonly holders = new DataHolders(this)
  now = 0
  /** When the test last called `addPeer`. */
  lastAddPeerAt = -Infinity
  settledAt = -Infinity
  isFaultFree = false
  /** Whether there has been no fault, process start or process exit since the last `settle` step. */
  isMembershipStable = false
  /**
   * Whether, at some point since the last `settle` step, no running process was fully synced. If so, keys that were
   * adopted with `believe` might be lost, because a peer doesn't hand them off when it shuts down.
   */
  hadNoSyncedProcess = false
  hasClockSkew = false
  /** The total size of all values and events so far. */
  writtenBytes = 0
  /** The earliest time since the last `settle` step at which a peer might have been partitioned, stalled or stopped. */
  #firstDisconnectAt = Infinity
  readonly #delays: { until: number; readonly ms: number }[] = []

  constructor(world: World, hasExactTiming: boolean) {
    this.world = world
    this.hasExactTiming = hasExactTiming
    this.slowness = timingPresets[world.pace].slowness
    this.reach = new Reachability(this.slowness)
  }

  get probesUnresponsiveSeeds(): boolean {
    return this.world.udp && this.slowness === 1
  }

  /** Whether a peer might have been considered dead for so long that other peers no longer relay its log. */
  mayBeForgotten(process: ProcessState): boolean {
    const forgetMs = Math.min(...this.world.profiles.map(({ forgetAfterMS }) => forgetAfterMS))
    const isBounded = this.world.profiles.some(({ maxPeers }) => maxPeers < this.processes.length)
    const isSafe = process.isRunning && this.reach.isFaultFreeSince(this.settledAt)
    return !this.isFaultFree && !isSafe && (isBounded || this.now - this.settledAt >= forgetMs / 2)
  }

  /** The longest time that any peer might have been disconnected since the last `settle` step. */
  get maxDisconnectedMs(): number {
    return Math.max(0, this.now - this.#firstDisconnectAt)
  }

  running(): ProcessState[] {
    return this.processes.filter(({ isRunning }) => isRunning)
  }

  /** Returns the latest process with this name, whether or not it is still running. */
  findByName(name: string): ProcessState | undefined {
    return this.processes.findLast((process) => process.name === name)
  }

  /** Returns the maximum total time that stalls and the network can have delayed messages since `at`. */
  maxDelaySince(at: number): number {
    const usualMs = this.hasExactTiming ? 20 * this.world.latencyMs[1] : 5_000
    return this.#delays.reduce((sum, { until, ms }) => sum + (until >= at ? ms : 0), usualMs)
  }

  /** Whether the writes since `process` started have used more than half of its downlink, or of any peer's uplink. */
  wasOverloaded(process: ProcessState): boolean {
    const running = this.running()
    const uplinks = running.map(
      (each) => (this.reach.bandwidthOf(each).sendBytesPerSecond ?? Infinity) / (running.length - 1),
    )
    const bytesPerSecond = Math.min(this.reach.bandwidthOf(process).receiveBytesPerSecond ?? Infinity, ...uplinks)
    return this.writtenBytes - process.writtenBytesAtStart > (bytesPerSecond * (this.now - process.startedAt)) / 2_000
  }

  startedBeforeRound(process: ProcessState): boolean {
    return process.startedAt < this.settledAt
  }

  onFact(fact: Fact): void {
    const process = this.processes[fact.by - 1] as ProcessState
    if (process !== undefined) this.holders.onFact(fact, process)
    switch (fact.is) {
      case 'launched':
        return void this.processes.push(new ProcessState(fact))
      case 'started':
        return this.#onStarted(process, fact)
      case 'joined':
        process.joinedAt = fact.at
        process.hasEverJoined = true
        process.wasComplete = fact.isComplete
        return
      case 'peer:new':
        return void process.discoveredAt.set(fact.peer, fact.at)
      case 'set':
      case 'said':
        return void (this.writtenBytes += fact.bytes)
      case 'seeded':
        return void (this.lastAddPeerAt = fact.at)
      case 'peer:rejected': {
        // Only the text says which peer skipped the entries, and because of which limit.
        const [, by, limit] = /^(\S+) leaves out entries .* its (\w+) is/.exec(fact.reason) ?? []
        if (limit !== undefined) process.omissions[by === process.name ? 'own' : 'others'].add(limit)
        if (fact.reason.endsWith('the peer that passed them on')) process.omissions.own.add('source')
        return
      }
      case 'stopping':
        process.livePeersAtStop = fact.view.live
        return this.#onEnded(process, 'stop')
      case 'stopped':
        return void (process.portClosedAt = process.lastStopAt = fact.at)
      case 'killed':
        process.portClosedAt = fact.at
        return this.#onEnded(process, fact.silently ? 'vanish' : 'kill')
      case 'stalled':
        process.stalledMs += fact.ms
        this.#delays.push({ until: fact.at + fact.ms, ms: fact.ms })
        if (fact.ms <= maxHarmlessStallMs) return
        this.reach.onStalled(process, fact.at + fact.ms)
        return this.#onFault()
      case 'disturbed':
        if (fact.how !== 'lookups' && fact.how !== 'dnsOutage')
          this.#delays.push({ until: Infinity, ms: maxFaultDelayMs })
        this.reach.onNetworkFault(fact)
        return this.#onFault()
      case 'throttled':
        this.#delays.push({ until: Infinity, ms: maxThrottleDelayMs })
        return this.reach.onThrottled(fact)
      case 'healed':
        return this.reach.onHealed(fact.from)
      case 'unconfirmed':
        process.wasStopConfirmed = false
        return this.#onFault()
      case 'skewed':
        this.hasClockSkew = true
        return
      case 'settled':
        return this.#onSettled()
      default:
    }
  }

  #onStarted(process: ProcessState, { seeds, looksUp, wasSilent }: FactOf<'started'>): void {
    if (process.end !== undefined) this.#firstDisconnectAt = Math.min(this.#firstDisconnectAt, process.endedAt)
    process.seeds = this.running().filter(({ name }) => seeds.includes(name))
    process.startedAt = this.now
    process.seedAddresses = seeds.filter((address) => address !== process.name)
    process.isOwnSeed = seeds.includes(process.name)
    process.usesDNSSeed = looksUp
    process.startedDuringDNSOutage = this.reach.lookupsFailUntil === Infinity
    process.writtenBytesAtStart = this.writtenBytes
    process.wasHostDown = wasSilent
    process.wasStopConfirmed = true
    process.discoveredAt.clear()
    process.joinedAt = process.endedAt = process.portClosedAt = Infinity
    process.wasComplete = false
    process.stalledMs = 0
    process.end = undefined
    this.isMembershipStable = false
    // If no seed peer is running, the initial sync might be incomplete, so treat that as a fault.
    if (process.seeds.length === 0) this.#onFault()
  }

  #onEnded(process: ProcessState, end: ProcessState['end']): void {
    const hadJoined = process.joinedAt !== Infinity
    process.end = end
    process.endedAt = this.now
    process.exitCount++
    this.isMembershipStable = false
    const running = this.running()
    const joining = running.filter(({ joinedAt }) => joinedAt === Infinity)
    if (joining.some(({ seeds }) => end !== 'stop' || seeds.includes(process))) this.#onFault()
    if (!running.some((each) => this.holders.isFullySynced(each))) {
      this.hadNoSyncedProcess = true
      this.#onFault()
    }
    if (end === 'stop') process.hasHandedOff = this.isFaultFree && hadJoined
    else this.#invalidateHandoffs()
  }

  #onFault(): void {
    this.isFaultFree = this.isMembershipStable = false
    this.#firstDisconnectAt = Math.min(this.#firstDisconnectAt, this.now)
    this.#invalidateHandoffs()
  }

  #invalidateHandoffs(): void {
    for (const process of this.processes) process.hasHandedOff = false
  }

  #onSettled(): void {
    const running = this.running()
    this.reach.onSettled()
    this.holders.onSettled()
    for (const delay of this.#delays) delay.until = Math.min(delay.until, this.now)
    this.#invalidateHandoffs()
    this.settledAt = this.now
    this.isFaultFree = this.isMembershipStable = running.length > 0
    this.hadNoSyncedProcess = running.length === 0
    this.#firstDisconnectAt = Infinity
  }
}

/** Returns the process that created the value with this ID. */
export function findValueWriter(truth: RunGroundTruth, id: number): ProcessState | undefined {
  return truth.processes[Math.floor(id / idsPerProcess) - 1]
}

/** Returns a map's entry for `key`, creating it first if it is missing. */
export function getOrCreate<K, V>(map: Map<K, V>, key: K, create: () => NoInfer<V>): V {
  let value = map.get(key)
  if (value === undefined) map.set(key, (value = create()))
  return value
}
