import type { Notice } from '../../lib/gossip/effects.js'
import type { Cue } from '../scenarios/cues.js'
import { formatCount, type CellState, type Episode } from './film.js'
import { messageLabel, EpisodeBuilder, type Recorder } from './episode-builder.js'
import { Wiretap, type TappedMessage } from './wiretap.js'

/** The possible states of a peer's view of the other side of the partition. */
const states = {
  alive: { glyph: '●', tone: 'good', label: 'in sync' },
  suspects: { glyph: '?', tone: 'warn', label: 'suspects some' },
  some: { glyph: '◐', tone: 'warn', label: 'sees some dead' },
  all: { glyph: '×', tone: 'bad', label: 'sees all dead' },
  behind: { glyph: '○', tone: 'info', label: 'lacks keys' },
} satisfies Record<string, CellState>

/** The animation draws at most one dropped datagram per interval of this length. */
const drawIntervalMs = 500

/** What one peer knows about the other side of the partition. */
interface OtherSideView {
  readonly side: number
  /** Number of peers on the other side. */
  readonly otherSideSize: number
  readonly suspects: Set<string>
  dead: number
  keys: number
}

/** Records the `partition` scenario, from the split until all peers have all keys. */
export class PartitionRecorder implements Recorder {
  readonly title = 'How a partition is detected, and how it heals'
  #partition: RecordedPartition | undefined

  cue(cue: Cue): void {
    if (cue.kind === 'cut') this.#partition = new RecordedPartition(cue)
    else if (cue.kind === 'write') this.#partition?.write(cue.keys)
    else if (cue.kind === 'heal') this.#partition?.heal()
  }

  finish(): Episode {
    return (this.#partition as RecordedPartition).episode()
  }
}

class RecordedPartition {
  readonly #builder: EpisodeBuilder
  readonly #groups: readonly (readonly number[])[]
  /** Each peer's view of the other side, by peer index. */
  readonly #views: OtherSideView[] = []
  readonly #indexByName = new Map<string, number>()
  /**
   * Number of ordered pairs of peers on opposite sides of the partition in which the first peer considers the second
   * dead.
   */
  #declaredDeadPairs = 0
  #keysPerPeer = 0
  #wroteAtMs: number | undefined
  #healedAtMs: number | undefined
  /** Number of datagrams that the partition dropped after both sides had detected it. */
  #droppedDatagrams = 0
  #firstDropMs: number | undefined
  #lastDrawnMs = -Infinity
  /** Number of keys copied from the other side, by the kind of message that delivered them. */
  readonly #copiedKeyCounts = { delta: 0, news: 0 }

  constructor(cue: Cue & { kind: 'cut' }) {
    const { sides, peers, world } = cue
    this.#builder = new EpisodeBuilder(cue)
    this.#groups = sides.map((side) => side.map(({ index }) => index))
    for (const [side, members] of sides.entries()) {
      for (const { index, name } of members) {
        this.#views[index] = {
          side,
          otherSideSize: peers.length - members.length,
          suspects: new Set(),
          dead: 0,
          keys: 0,
        }
        this.#indexByName.set(name, index)
      }
    }
    const [one, other] = sides.map(({ length }) => formatCount(length, 'peer'))
    this.#builder.addCaption('cut', `The network splits: ${one} on one side, ${other} on the other.`)
    world.wiretap = new Wiretap(world, {
      lost: (message) => this.#onLost(message),
      onNotice: ({ index }, notice, carrier) => this.#onNotice(index, notice, carrier),
    })
  }

  write(keys: number): void {
    this.#keysPerPeer = keys
    this.#wroteAtMs = this.#builder.nowMs
    const isSplit = this.#views.every(({ dead, otherSideSize }) => dead === otherSideSize)
    const split = isSplit ? 'Each side considers the other dead' : 'Some have not noticed yet'
    this.#builder.addCaption('write', `${split}. Every peer sets ${formatCount(keys, 'key')}.`)
    for (const index of this.#views.keys()) this.#updateCell(index)
  }

  heal(): void {
    this.#healedAtMs = this.#builder.nowMs
    if (this.#firstDropMs !== undefined) {
      const text = `Both sides keep trying the other. The cut drops ${formatCount(this.#droppedDatagrams, 'datagram')}.`
      this.#builder.addCaption('attempts', text, [], this.#firstDropMs)
    }
    this.#builder.addCaption('heal', 'The network heals. No peer knows that yet.')
  }

  episode(): Episode {
    const builder = this.#builder
    const behind = [...this.#views.keys()].filter((index) => builder.stateOf(index) !== states.alive).length
    const [delta, news] = [this.#copiedKeyCounts.delta, this.#copiedKeyCounts.news].map((count) =>
      count.toLocaleString('en'),
    )
    if (behind > 0) builder.addClosingCaption(`Still not in sync: ${formatCount(behind, 'peer')}.`)
    else builder.addClosingCaption(`All agree. Keys copied: ${delta} by anti-entropy, ${news} by broadcast.`)
    const episode = builder.episode("each peer's view of the other side", states, states.alive)
    return { ...episode, groups: this.#groups, healedMs: (this.#healedAtMs as number) - builder.startMs }
  }

  #onLost(message: TappedMessage): void {
    if (
      this.#wroteAtMs === undefined ||
      this.#healedAtMs !== undefined ||
      !this.#areOnOppositeSides(message.from, message.to)
    )
      return
    this.#droppedDatagrams++
    this.#firstDropMs ??= message.sentMs
    if (message.sentMs < this.#lastDrawnMs + drawIntervalMs) return
    this.#lastDrawnMs = message.sentMs
    this.#builder.drawMessage(message, 'bad')
  }

  #onNotice(index: number, notice: Notice, carrier: TappedMessage | undefined): void {
    if (!('peer' in notice)) return
    const builder = this.#builder
    const other = this.#indexByName.get(notice.peer) as number
    if (!this.#areOnOppositeSides(index, other)) return
    const view = this.#views[index] as OtherSideView
    if (notice.kind === 'suspected') {
      view.suspects.add(notice.peer)
      builder.addCaption('suspected', `Heartbeats stop at the cut: peer ${index} suspects peer ${other}.`, [
        index,
        other,
      ])
    } else if (notice.kind === 'trusted') view.suspects.delete(notice.peer)
    else if (notice.kind === 'peer:stop') {
      view.suspects.delete(notice.peer)
      view.dead++
      this.#declaredDeadPairs++
      builder.addCaption('dead', `No refutation arrives: peer ${index} declares peer ${other} dead.`, [index, other])
    } else if (notice.kind === 'peer:start') {
      view.dead--
      this.#declaredDeadPairs--
      this.#onRevived(index, other, carrier)
    } else if (notice.kind === 'set') {
      view.keys++
      this.#onKeyCopied(carrier)
    }
    const before = builder.stateOf(index)
    this.#updateCell(index)
    if (carrier !== undefined && this.#healedAtMs !== undefined && builder.stateOf(index) !== before) {
      builder.drawMessage(carrier, carrier.kind === 'delta' ? 'warn' : 'info')
    }
  }

  #onRevived(index: number, other: number, carrier: TappedMessage | undefined): void {
    if (this.#healedAtMs === undefined) return
    if (carrier !== undefined) {
      const label = messageLabel(carrier)
      const text = `Peer ${carrier.from}'s ${label} gets through: peer ${index} sees that ${other} is alive.`
      if (this.#builder.addCaption('revived', text, [index, other]))
        this.#builder.drawMessage(carrier, 'info', messageLabel(carrier))
    }
    if (this.#declaredDeadPairs === 0)
      this.#builder.addCaption('together', "Newer heartbeats have revived all dead peers, in every peer's view.")
  }

  #onKeyCopied(carrier: TappedMessage | undefined): void {
    if (carrier?.kind !== 'delta' && carrier?.kind !== 'news') return
    if (++this.#copiedKeyCounts[carrier.kind] > 1 || carrier.kind === 'news') return
    const text = `Anti-entropy: peer ${carrier.from}'s delta brings peer ${carrier.to} keys that it missed.`
    this.#builder.addCaption('copied', text, [carrier.from, carrier.to])
    this.#builder.drawMessage(carrier, 'warn', 'delta')
  }

  #areOnOppositeSides(one: number, other: number): boolean {
    return this.#views[one]?.side !== this.#views[other]?.side
  }

  #updateCell(index: number): void {
    const { otherSideSize, suspects, dead, keys } = this.#views[index] as OtherSideView
    let state: CellState = keys < otherSideSize * this.#keysPerPeer ? states.behind : states.alive
    if (dead > 0) state = dead === otherSideSize ? states.all : states.some
    else if (suspects.size > 0) state = states.suspects
    this.#builder.setState(index, state)
  }
}
