import type { Notice } from '../../lib/gossip/effects.js'
import type { Cue } from '../scenarios/cues.js'
import { counted, type CellState, type Episode } from './film.js'
import { nounOf, Take, type Recorder } from './take.js'
import { Wiretap, type Passage } from './wiretap.js'

/** What a peer thinks of the other side. */
const states = {
  alive: { glyph: '●', tone: 'good', label: 'in sync' },
  suspects: { glyph: '?', tone: 'warn', label: 'suspects some' },
  some: { glyph: '◐', tone: 'warn', label: 'sees some dead' },
  all: { glyph: '×', tone: 'bad', label: 'sees all dead' },
  behind: { glyph: '○', tone: 'info', label: 'lacks keys' },
} satisfies Record<string, CellState>

/** Of the datagrams that the cut drops, one in this time is drawn. */
const drawEveryMs = 500

/** What one peer knows of the other side. */
interface Outlook {
  readonly side: number
  /** Number of peers on the other side. */
  readonly across: number
  readonly suspects: Set<string>
  dead: number
  keys: number
}

/** Records the partition of `partition`, from the cut until all peers have all keys. */
export class PartitionRecorder implements Recorder {
  readonly title = 'How a partition is detected, and how it heals'
  #partition: Partition | undefined

  cue(cue: Cue): void {
    if (cue.kind === 'cut') this.#partition = new Partition(cue)
    else if (cue.kind === 'write') this.#partition?.write(cue.keys)
    else if (cue.kind === 'heal') this.#partition?.heal()
  }

  finish(): Episode {
    return (this.#partition as Partition).episode()
  }
}

class Partition {
  readonly #take: Take
  readonly #groups: readonly (readonly number[])[]
  /** By index. */
  readonly #outlooks: Outlook[] = []
  readonly #indices = new Map<string, number>()
  /** Number of pairs across the cut in which the first peer considers the second dead. */
  #deadPairs = 0
  #keysEach = 0
  #wroteMs: number | undefined
  #healedMs: number | undefined
  /** Datagrams that were lost at the cut, after both sides had detected it. */
  #attempts = 0
  #firstAttemptMs: number | undefined
  #drawnMs = -Infinity
  /** Copies of keys from the other side, by the kind of message that brought them. */
  readonly #copies = { delta: 0, news: 0 }

  constructor(cue: Cue & { kind: 'cut' }) {
    const { sides, peers, world } = cue
    this.#take = new Take(cue)
    this.#groups = sides.map((side) => side.map(({ index }) => index))
    for (const [side, members] of sides.entries()) {
      for (const { index, name } of members) {
        this.#outlooks[index] = { side, across: peers.length - members.length, suspects: new Set(), dead: 0, keys: 0 }
        this.#indices.set(name, index)
      }
    }
    const [one, other] = sides.map(({ length }) => counted(length, 'peer'))
    this.#take.say('cut', `The network splits: ${one} on one side, ${other} on the other.`)
    world.tap = new Wiretap(world, {
      lost: (message) => this.#lost(message),
      noticed: ({ index }, notice, carrier) => this.#noticed(index, notice, carrier),
    })
  }

  write(keys: number): void {
    this.#keysEach = keys
    this.#wroteMs = this.#take.nowMs
    const isSplit = this.#outlooks.every(({ dead, across }) => dead === across)
    const split = isSplit ? 'Each side considers the other dead' : 'Some have not noticed yet'
    this.#take.say('write', `${split}. Every peer sets ${counted(keys, 'key')}.`)
    for (const index of this.#outlooks.keys()) this.#show(index)
  }

  heal(): void {
    this.#healedMs = this.#take.nowMs
    if (this.#firstAttemptMs !== undefined) {
      const text = `Both sides keep trying the other. The cut drops ${counted(this.#attempts, 'datagram')}.`
      this.#take.say('attempts', text, [], this.#firstAttemptMs)
    }
    this.#take.say('heal', 'The network heals. No peer knows that yet.')
  }

  episode(): Episode {
    const take = this.#take
    const behind = [...this.#outlooks.keys()].filter((index) => take.stateOf(index) !== states.alive).length
    const [delta, news] = [this.#copies.delta, this.#copies.news].map((count) => count.toLocaleString('en'))
    if (behind > 0) take.conclude(`Still not in sync: ${counted(behind, 'peer')}.`)
    else take.conclude(`All agree. Keys copied: ${delta} by anti-entropy, ${news} by broadcast.`)
    const episode = take.episode("each peer's view of the other side", states, states.alive)
    return { ...episode, groups: this.#groups, healedMs: (this.#healedMs as number) - take.beganMs }
  }

  #lost(message: Passage): void {
    if (this.#wroteMs === undefined || this.#healedMs !== undefined || !this.#crosses(message.from, message.to)) return
    this.#attempts++
    this.#firstAttemptMs ??= message.sentMs
    if (message.sentMs < this.#drawnMs + drawEveryMs) return
    this.#drawnMs = message.sentMs
    this.#take.draw(message, 'bad')
  }

  #noticed(index: number, notice: Notice, carrier: Passage | undefined): void {
    if (!('peer' in notice)) return
    const take = this.#take
    const other = this.#indices.get(notice.peer) as number
    if (!this.#crosses(index, other)) return
    const outlook = this.#outlooks[index] as Outlook
    if (notice.kind === 'suspected') {
      outlook.suspects.add(notice.peer)
      take.say('suspected', `Heartbeats stop at the cut: peer ${index} suspects peer ${other}.`, [index, other])
    } else if (notice.kind === 'trusted') outlook.suspects.delete(notice.peer)
    else if (notice.kind === 'peer:stop') {
      outlook.suspects.delete(notice.peer)
      outlook.dead++
      this.#deadPairs++
      take.say('dead', `No refutation arrives: peer ${index} declares peer ${other} dead.`, [index, other])
    } else if (notice.kind === 'peer:start') {
      outlook.dead--
      this.#deadPairs--
      this.#revived(index, other, carrier)
    } else if (notice.kind === 'set') {
      outlook.keys++
      this.#copied(carrier)
    }
    const before = take.stateOf(index)
    this.#show(index)
    if (carrier !== undefined && this.#healedMs !== undefined && take.stateOf(index) !== before) {
      take.draw(carrier, carrier.kind === 'delta' ? 'warn' : 'info')
    }
  }

  #revived(index: number, other: number, carrier: Passage | undefined): void {
    if (this.#healedMs === undefined) return
    if (carrier !== undefined) {
      const text = `Peer ${carrier.from}'s ${nounOf(carrier)} gets through: peer ${index} sees that ${other} is alive.`
      if (this.#take.say('revived', text, [index, other])) this.#take.draw(carrier, 'info', nounOf(carrier))
    }
    if (this.#deadPairs === 0)
      this.#take.say('together', "Newer heartbeats have revived all dead peers, in every peer's view.")
  }

  #copied(carrier: Passage | undefined): void {
    if (carrier?.kind !== 'delta' && carrier?.kind !== 'news') return
    if (++this.#copies[carrier.kind] > 1 || carrier.kind === 'news') return
    const text = `Anti-entropy: peer ${carrier.from}'s delta brings peer ${carrier.to} keys that it missed.`
    this.#take.say('copied', text, [carrier.from, carrier.to])
    this.#take.draw(carrier, 'warn', 'delta')
  }

  #crosses(one: number, other: number): boolean {
    return this.#outlooks[one]?.side !== this.#outlooks[other]?.side
  }

  #show(index: number): void {
    const { across, suspects, dead, keys } = this.#outlooks[index] as Outlook
    let state: CellState = keys < across * this.#keysEach ? states.behind : states.alive
    if (dead > 0) state = dead === across ? states.all : states.some
    else if (suspects.size > 0) state = states.suspects
    this.#take.change(index, state)
  }
}
