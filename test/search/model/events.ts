import type { Fact, FactOf, PeerSnapshot } from '../facts.js'
import { isLiveEverywhere, hasExpiredEverywhere, type Expiring } from './lifetime.js'
import type { RuleChecker } from './rules.js'
import { getOrCreate, type SubModel, type ProcessState, type RunGroundTruth } from './truth.js'

/** An event with at least this lifetime must reach all peers that aren't affected by a fault. */
const minReliableLifetimeMs = 10_000
/** How many bytes each event counts toward `maxEventBytes`, in addition to its data. */
const eventOverheadBytes = 110

interface PublishedEvent extends Expiring {
  readonly id: number
  readonly sender: ProcessState
  readonly newcomers: boolean
  readonly bytes: number
}

/** The events that one process has received from all incarnations of one peer. */
interface ReceivedEvents {
  readonly ids: Set<number>
  lastId: number
  missed: number
}

/** Checks that events arrive at most once and in order, and that they reach every peer that must receive them. */
export class EventModel implements SubModel {
  readonly #truth: RunGroundTruth
  readonly #check: RuleChecker
  readonly #published = new Map<number, PublishedEvent>()
  /** The events published since the last `settle` step, plus any earlier events that haven't expired. */
  #activeEvents: PublishedEvent[] = []
  readonly #eventBytesBySender = new Map<ProcessState, number>()
  readonly #received = new Map<ProcessState, Map<string, ReceivedEvents>>()

  constructor(truth: RunGroundTruth, check: RuleChecker) {
    this.#truth = truth
    this.#check = check
  }

  onFact(fact: Fact, process: ProcessState): void {
    if (fact.is === 'heard') this.#checkReceived(fact, process)
    if (fact.is === 'missed') this.#receivedBy(process, fact.peer).missed += fact.count
    if (fact.is !== 'said') return
    const { id, at, newcomers, bytes } = fact
    const said = { id, at, newcomers, bytes, sender: process, expiresAt: at + fact.durationMs }
    this.#published.set(id, said)
    this.#activeEvents.push(said)
    this.#eventBytesBySender.set(
      process,
      (this.#eventBytesBySender.get(process) ?? 0) + eventOverheadBytes + fact.bytes,
    )
  }

  #checkReceived({ peer, id }: FactOf<'heard'>, receiver: ProcessState): void {
    const truth = this.#truth
    const said = this.#published.get(id)
    const seen = `${receiver.label} hears ${id} from ${peer}`
    this.#check('intact', said?.sender.name === peer && said.sender !== receiver, () => `${seen}, which it did not say`)
    if (said === undefined) return
    const heard = this.#receivedBy(receiver, peer)
    this.#check('eventOnce', !heard.ids.has(id), () => `${seen} again`)
    const isSameSender = this.#published.get(heard.lastId)?.sender === said.sender
    this.#check('eventOrder', id >= heard.lastId || !isSameSender, () => `${seen} after ${heard.lastId}`)
    this.#check('eventEnds', !hasExpiredEverywhere(truth, said), () => `${seen}, which ended at ${said.expiresAt}`)
    if (said.at < truth.settledAt && !truth.startedBeforeRound(receiver)) {
      // Events with `newcomers: false` can still reach a peer that gets the sender's log only after it has joined. The
      // peer handles that log as it would after a partition heals.
      const isFullySynced = receiver.joinedAt === Infinity || truth.holders.isFullySynced(receiver)
      const isDue = truth.isFaultFree || (isFullySynced && !truth.mayBeForgotten(said.sender))
      const rule = this.#mayKnowViaJoiningPeer(receiver, peer) ? 'concurrentJoin' : 'eventEnds'
      if (isDue) this.#check(rule, said.newcomers, () => `${seen}, which is not for newcomers`)
      else if (!said.newcomers) this.#check.excuse(rule)
    }
    heard.ids.add(id)
    heard.lastId = id
  }

  /** Whether a receiver might have discovered a sender through a peer that was still joining. */
  #mayKnowViaJoiningPeer(receiver: ProcessState, sender: string): boolean {
    const metAt = receiver.discoveredAt.get(sender) ?? -Infinity
    return this.#truth.processes.some(
      (other) =>
        other !== receiver &&
        other.startedAt < metAt &&
        Math.min(other.joinedAt, other.portClosedAt) > receiver.startedAt,
    )
  }

  onSettled(views: ReadonlyMap<ProcessState, PeerSnapshot>): void {
    for (const receiver of views.keys()) {
      const unheard = new Map<string, number[]>()
      for (const said of this.#activeEvents) {
        const {
          id,
          sender: { name },
        } = said
        if (!this.#mustArrive(said, receiver)) continue
        const ids = getOrCreate(unheard, name, () => [])
        if (!this.#receivedBy(receiver, name).ids.has(id)) ids.push(id)
      }
      for (const [name, ids] of unheard) {
        const { missed } = this.#receivedBy(receiver, name)
        this.#check(
          'eventArrives',
          ids.length <= missed,
          () => `${receiver.label} lacks ${ids.length} events of ${name}, first ${ids[0]}; ${missed} were reported`,
        )
      }
    }
    this.#activeEvents = this.#activeEvents.filter((said) => isLiveEverywhere(this.#truth, said))
  }

  #mustArrive(said: PublishedEvent, receiver: ProcessState): boolean {
    const truth = this.#truth
    const { sender, at } = said
    const isHandoffRecipient = sender.hasHandedOff || truth.holders.getHandoffRecipients(sender).includes(receiver)
    if (sender === receiver || sender.startedAt > at || !(sender.isRunning || isHandoffRecipient)) return false
    if (receiver.omissions.own.size > 0 && receiver.maySkipEntry(sender, '', said.bytes)) return false
    const areMembers = truth.startedBeforeRound(sender) && truth.startedBeforeRound(receiver) && at >= truth.settledAt
    const lasts = said.expiresAt - at >= minReliableLifetimeMs * truth.slowness
    // If the sender has exited, its events must stay well below `maxEventBytes`, because evicted events can only be
    // reported as missed while the sender's log still exists.
    const isWellBelowLimit = (this.#eventBytesBySender.get(sender) ?? 0) < this.#lowestEventLimit() / 2
    const isInReach =
      truth.isFaultFree ||
      (truth.reach.wasUnaffected(sender, truth.settledAt) && truth.reach.wasUnaffected(receiver, truth.settledAt))
    if (isInReach && areMembers && lasts && (sender.isRunning || isWellBelowLimit)) return true
    // A joining peer is only guaranteed to receive events that can't have expired or been evicted, because it isn't
    // notified of events that were dropped before it joined.
    if (sender.isRunning && said.newcomers && isLiveEverywhere(truth, said) && isWellBelowLimit) return true
    if (areMembers && lasts) this.#check.excuse('eventArrives')
    return false
  }

  #lowestEventLimit(): number {
    return Math.min(...this.#truth.world.profiles.map(({ maxEventBytes }) => maxEventBytes))
  }

  #receivedBy(receiver: ProcessState, peer: string): ReceivedEvents {
    const byPeer = getOrCreate(this.#received, receiver, () => new Map())
    return getOrCreate(byPeer, peer, () => ({ ids: new Set(), lastId: 0, missed: 0 }))
  }
}
