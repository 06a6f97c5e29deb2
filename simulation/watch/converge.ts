import { defaultConfig } from '../../lib/gossip/config.js'
import { getIdentity } from '../../lib/gossip/identity.js'
import { Reader } from '../../lib/gossip/wire/bytes.js'
import { readEntries } from '../../lib/gossip/wire/digest.js'
import { clusterTag, readHeader } from '../../lib/gossip/wire/message.js'
import type { Cue } from '../scenarios/cues.js'
import { formatCount, type CellState, type Episode } from './film.js'
import { EpisodeBuilder, type Recorder } from './episode-builder.js'
import { Wiretap, type TappedMessage } from './wiretap.js'

const states = {
  origin: { glyph: '★', tone: 'info', label: 'writer' },
  waiting: { glyph: '·', tone: 'dim', label: 'waiting' },
  lost: { glyph: '×', tone: 'bad', label: 'datagram lost' },
  broadcast: { glyph: '●', tone: 'good', label: 'by broadcast' },
  repaired: { glyph: '◆', tone: 'warn', label: 'by anti-entropy' },
} satisfies Record<string, CellState>

/**
 * Records all updates in the `converge` scenario for an animation, and keeps the slowest one because it best
 * illustrates anti-entropy.
 */
export class ConvergeRecorder implements Recorder {
  readonly title = 'How a value spreads, and how a loss is repaired'
  /** The updates that are still propagating, by key. */
  readonly #inFlight = new Map<string, RecordedUpdate>()
  #slowest: RecordedUpdate | undefined
  #updateCount = 0

  cue(cue: Cue): void {
    if (cue.kind !== 'set') return
    this.#finishUpdates((update) => update.isOver)
    this.#inFlight.set(cue.key, new RecordedUpdate(cue, ++this.#updateCount))
    cue.world.wiretap ??= new Wiretap(cue.world, {
      sent: (message) => this.#inFlight.forEach((update) => update.onSent(message)),
      lost: (message) => this.#inFlight.forEach((update) => update.onLost(message)),
      delivered: (message) => this.#inFlight.forEach((update) => update.onDelivered(message)),
      onNotice: (peer, notice, carrier) => {
        if (notice.kind === 'set') this.#inFlight.get(notice.key)?.onValueArrived(peer.index, carrier)
      },
    })
  }

  finish(): Episode {
    this.#finishUpdates(() => true)
    return (this.#slowest as RecordedUpdate).episode(this.#updateCount)
  }

  #finishUpdates(isOver: (update: RecordedUpdate) => boolean): void {
    for (const [key, update] of this.#inFlight) {
      if (!isOver(update)) continue
      this.#inFlight.delete(key)
      if (update.propagationMs > (this.#slowest?.propagationMs ?? -1)) this.#slowest = update
    }
  }
}

/**
 * A heartbeat that reveals a missing update to its receiver, by advertising a newer version of the writer's log than
 * the receiver has.
 */
interface HeartbeatHint {
  readonly heartbeat: TappedMessage
  readonly listedVersion: number
  readonly heldVersion: number
}

/** Describes how anti-entropy delivered the update to one peer. */
interface Repair {
  readonly peer: number
  /** The digests and deltas that the peer exchanged with another peer. The last one contains the value. */
  readonly exchange: readonly TappedMessage[]
  readonly hint: HeartbeatHint | undefined
  /** The datagrams that carried the value to this peer but were lost. */
  readonly losses: readonly TappedMessage[]
}

/**
 * Follows one value as it propagates to all peers. The value consists of random bytes, so any message that contains
 * those bytes must be carrying it.
 */
class RecordedUpdate {
  readonly #cue: Cue & { kind: 'set' }
  readonly #updateNumber: number
  readonly #builder: EpisodeBuilder
  readonly #value: Buffer
  /** The ID of the writer's log. `#version` is the update's version in that log. */
  readonly #logId: number
  readonly #version: number
  readonly #peersWithoutValue: Set<number>
  /** All of the broadcast's messages. `#lostMessages` and `#arrivedMessages` are subsets of these. */
  readonly #sentMessages: TappedMessage[] = []
  readonly #lostMessages: TappedMessage[] = []
  readonly #arrivedMessages: TappedMessage[] = []
  #broadcastEndMs = 0
  /** The latest {@link HeartbeatHint} for each pair of peers, keyed by the string `<receiver> <sender>`. */
  readonly #hints = new Map<string, HeartbeatHint>()
  readonly #repairs: Repair[] = []
  readonly #arrivalTimesMs: number[] = []
  /** The send times of the lost anti-entropy messages that would have helped deliver the update. */
  readonly #repairLossTimesMs: number[] = []

  constructor(cue: Cue & { kind: 'set' }, number: number) {
    const { origin, peers, value } = cue
    this.#cue = cue
    this.#updateNumber = number
    this.#builder = new EpisodeBuilder(cue)
    this.#value = Buffer.from(value)
    this.#logId = getIdentity(origin.name, origin.gossip.view.incarnation).id
    this.#version = (origin.view(origin.name)?.maxVersion ?? 0) + 1
    this.#peersWithoutValue = new Set(peers.filter((peer) => peer !== origin).map(({ index }) => index))
    this.#builder.setState(origin.index, states.origin)
  }

  get propagationMs(): number {
    return this.#peersWithoutValue.size > 0 ? Infinity : this.#builder.lastChangeMs - this.#builder.startMs
  }

  get isOver(): boolean {
    return this.#peersWithoutValue.size === 0 && this.#isBroadcastOver
  }

  get #isBroadcastOver(): boolean {
    return this.#sentMessages.length === this.#lostMessages.length + this.#arrivedMessages.length
  }

  // ---- Recording

  onSent(message: TappedMessage): void {
    if (this.#isInBroadcast(message)) this.#sentMessages.push(message)
  }

  onLost(message: TappedMessage): void {
    if (this.#isRepairMessage(message)) this.#repairLossTimesMs.push(message.sentMs)
    if (!this.#isInBroadcast(message)) return
    this.#lostMessages.push(message)
    this.#broadcastEndMs = this.#builder.nowMs
    this.#builder.drawMessage(message, 'bad')
    if (this.#peersWithoutValue.has(message.to)) this.#builder.setState(message.to, states.lost)
  }

  onDelivered(message: TappedMessage): void {
    if (message.kind === 'heartbeat' && this.#peersWithoutValue.has(message.to)) this.#recordHint(message)
    if (!this.#isInBroadcast(message)) return
    this.#arrivedMessages.push(message)
    this.#broadcastEndMs = this.#builder.nowMs
    this.#builder.drawMessage(message, 'good')
  }

  onValueArrived(peer: number, carrier: TappedMessage | undefined): void {
    if (!this.#peersWithoutValue.delete(peer)) return
    this.#arrivalTimesMs.push(this.#builder.nowMs)
    this.#builder.setState(peer, carrier?.kind === 'delta' ? states.repaired : states.broadcast)
    if (carrier?.kind !== 'delta') return
    const exchange: TappedMessage[] = []
    for (let step: TappedMessage | undefined = carrier; step !== undefined; step = step.inResponseTo)
      exchange.unshift(step)
    for (const message of exchange) this.#builder.drawMessage(message, 'warn')
    if (!this.#containsValue(carrier)) return
    const [first = carrier] = exchange
    const hint = this.#hints.get(`${peer} ${carrier.from}`)
    const isHinted = first.from === peer && (hint?.heartbeat.arrivedMs ?? Infinity) <= first.sentMs
    const losses = this.#lostMessages.filter(({ to }) => to === peer)
    this.#repairs.push({ peer, exchange, hint: isHinted ? hint : undefined, losses })
  }

  #recordHint(heartbeat: TappedMessage): void {
    const { origin, peers } = this.#cue
    const listedVersion = readAdvertisedVersion(heartbeat.bytes, this.#logId)
    if (listedVersion < this.#version) return
    const heldVersion = peers[heartbeat.to]?.view(origin.name)?.maxVersion ?? 0
    this.#hints.set(`${heartbeat.to} ${heartbeat.from}`, { heartbeat, listedVersion, heldVersion })
  }

  #isRepairMessage(message: TappedMessage): boolean {
    const { kind, from, to, bytes } = message
    if (kind === 'heartbeat')
      return this.#peersWithoutValue.has(to) && readAdvertisedVersion(bytes, this.#logId) >= this.#version
    const isRequest = this.#peersWithoutValue.has(from) && this.#hints.has(`${from} ${to}`)
    return kind === 'delta' && (isRequest || (this.#peersWithoutValue.has(to) && this.#containsValue(message)))
  }

  #isInBroadcast(message: TappedMessage): boolean {
    return message.kind === 'news' && this.#containsValue(message)
  }

  #containsValue({ bytes }: TappedMessage): boolean {
    return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).includes(this.#value)
  }

  // ---- Captions

  episode(updates: number): Episode {
    const builder = this.#builder
    this.#describeBroadcast()
    const repair = this.#pickRepairToExplain()
    if (repair !== undefined) this.#describeRepair(repair)
    const [broadcast, repaired] = [builder.count(states.broadcast), builder.count(states.repaired)]
    const who = this.#peersWithoutValue.size === 0 ? 'All' : `Only ${this.#arrivalTimesMs.length}`
    if (who === 'All' && repaired === 0)
      builder.addClosingCaption('All have it by broadcast. To see a repair, raise --loss.')
    else builder.addClosingCaption(`${who} have it: ${broadcast} by broadcast, ${repaired} by anti-entropy.`)
    const part = `update ${this.#updateNumber} of ${updates}${updates > 1 ? ', the slowest' : ''}`
    return builder.episode(part, states, states.waiting)
  }

  /**
   * Picks the anti-entropy exchange for the captions to explain. The typical case is preferred: the broadcast's
   * datagrams are lost, and a later heartbeat prompts the peer to request the update.
   */
  #pickRepairToExplain(): Repair | undefined {
    const usual = this.#repairs.filter(({ hint, exchange }) => hint !== undefined && exchange[0]?.kind === 'delta')
    const late = usual.filter(({ hint }) => (hint?.heartbeat.sentMs ?? 0) >= this.#broadcastEndMs)
    const [candidates = []] = [late, usual, this.#repairs].filter(({ length }) => length > 0)
    return candidates.toSorted((a, b) => b.losses.length - a.losses.length)[0]
  }

  #describeBroadcast(): void {
    const builder = this.#builder
    const { index } = this.#cue.origin
    const own = this.#sentMessages.filter(({ from }) => from === index)
    const first = own.filter(({ sentMs }) => sentMs === own[0]?.sentMs)
    const heads = formatCount(new Set(first.map(({ to }) => to)).size, 'peer')
    const set = `Peer ${index} sets a key, version ${this.#version} of its log. It goes to ${heads}.`
    builder.addCaption('set', set, [index], builder.startMs)
    const relayed = this.#sentMessages.filter(({ from }) => from !== index)
    const relays = formatCount(new Set(relayed.map(({ from }) => from)).size, 'relay')
    const repeat = own[first.length]
    if (repeat !== undefined) {
      const route = relayed.length > 0 ? ` through ${relays}` : ''
      builder.addCaption('copy', `A second copy follows${route}, in case the first got lost.`, [index], repeat.sentMs)
    } else if (relayed[0] !== undefined) {
      builder.addCaption('copy', `It travels on through ${relays}, by two routes to each peer.`, [], relayed[0].sentMs)
    }
    if (!this.#isBroadcastOver || this.#sentMessages.length === 0) return
    // A broadcast message that is sent over a connection can arrive seconds late, long after anti-entropy has started.
    const repairsMs = this.#repairs.map(({ hint, exchange }) => (hint?.heartbeat ?? exchange[0])?.sentMs ?? Infinity)
    const atMs = Math.min(this.#broadcastEndMs, ...repairsMs)
    const countOf = (messages: readonly TappedMessage[]): number =>
      messages.filter(({ sentMs }) => sentMs <= atMs).length
    const lost = `${countOf(this.#lostMessages)} of ${formatCount(countOf(this.#sentMessages), 'datagram')} lost`
    const when = atMs < this.#broadcastEndMs ? 'So far' : 'The broadcast ends'
    builder.addCaption('over', `${when}: ${lost}. No sender notices.`, [], atMs)
  }

  #describeRepair({ peer, exchange, hint, losses }: Repair): void {
    const builder = this.#builder
    const { index } = this.#cue.origin
    const last = exchange.at(-1) as TappedMessage
    const startMs = (hint?.heartbeat ?? exchange[0] ?? last).sentMs
    const missedMs = Math.min(this.#broadcastEndMs, startMs)
    const lost = losses.filter(({ sentMs }) => sentMs <= missedMs)
    let why = lost.length > 0 ? `${formatCount(lost.length, 'datagram')} to it got lost` : 'no datagram has arrived'
    if (lost.length === 1) why += ', and no other arrived'
    if (this.#arrivedMessages.some(({ to, arrivedMs = 0 }) => to === peer && arrivedMs <= missedMs)) {
      why = 'it must first get the earlier entries'
    }
    builder.addCaption('missed', `Peer ${peer} lacks it: ${why}.`, [peer], missedMs)
    for (const message of lost) builder.drawMessage(message, 'bad', 'lost')
    if (hint !== undefined) {
      const { heartbeat, listedVersion, heldVersion } = hint
      const lists = `Peer ${heartbeat.from}'s heartbeat lists ${index}'s log at version ${listedVersion}`
      builder.captionMessage('hint', `${lists}; ${peer} is at ${heldVersion}.`, heartbeat, 'info')
    }
    for (const [i, message] of exchange.entries()) {
      const label = message.kind === 'delta' && message !== last ? 'request' : message.kind
      builder.captionMessage(`step ${i}`, this.#describe(message, last), message, 'warn', label)
    }
    const repairedMs = last.arrivedMs as number
    const left = this.#peersWithoutValue.size + this.#arrivalTimesMs.filter((ms) => ms > repairedMs).length
    if (left === 0) return
    const setbacks = this.#repairLossTimesMs.filter((ms) => ms > repairedMs).length
    const others = left === 1 ? 'The last peer waits longer' : 'The others wait longer'
    const rest =
      setbacks > 0 ? `${others}: ${setbacks} more got lost` : `Still without it: ${formatCount(left, 'peer')}`
    builder.addCaption('rest', `Peer ${peer} has it. ${rest}.`, [peer], repairedMs)
  }

  #describe(message: TappedMessage, last: TappedMessage): string {
    const { kind, from, to, inResponseTo } = message
    if (message === last) {
      const source = from === this.#cue.origin.index ? 'its log' : 'its copy'
      const sends = inResponseTo === undefined ? 'sends' : 'answers with'
      return `Peer ${from} ${sends} a delta: the missing entries, from ${source}.`
    }
    if (kind === 'delta') return `Anti-entropy: peer ${from} sees the gap, and asks peer ${to} to fill it.`
    if (inResponseTo !== undefined) return `Peer ${from} finds a difference, and responds with its own digest.`
    return `Peer ${from} sends peer ${to} a digest: its version of each log.`
  }
}

/** Returns the version of a log that a heartbeat advertises, or 0 if the heartbeat doesn't mention that log. */
function readAdvertisedVersion(heartbeat: Uint8Array, log: number): number {
  const reader = new Reader(heartbeat)
  readHeader(reader, clusterTag(defaultConfig.cluster))
  // Skip the heartbeat's first two fields (the echo flag and the summary), which aren't needed here.
  reader.u8()
  reader.u48()
  return readEntries(reader).find(({ id }) => id === log)?.max ?? 0
}
