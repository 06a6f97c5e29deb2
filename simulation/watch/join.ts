import type { Cue } from '../scenarios/cues.js'
import { counted, type CellState, type Episode } from './film.js'
import { nounOf, Take, type Recorder } from './take.js'
import { Wiretap, type Passage } from './wiretap.js'

const states = {
  newcomer: { glyph: '★', tone: 'info', label: 'newcomer' },
  unaware: { glyph: '·', tone: 'dim', label: 'unaware' },
  broadcast: { glyph: '●', tone: 'good', label: 'knows by broadcast' },
  exchange: { glyph: '◆', tone: 'warn', label: 'by anti-entropy' },
} satisfies Record<string, CellState>

/** Records the first join of `join`. */
export class JoinRecorder implements Recorder {
  readonly title = 'How a new peer joins'
  #first: Join | undefined
  #count = 0

  cue(cue: Cue): void {
    if (cue.kind !== 'join') return
    this.#count++
    if (this.#first === undefined) this.#first = new Join(cue)
    else cue.world.tap = undefined
  }

  finish(): Episode {
    return (this.#first as Join).episode(this.#count)
  }
}

/** One join, until the next begins. */
class Join {
  readonly #cue: Cue & { kind: 'join' }
  readonly #take: Take
  readonly #recordKeys: (keys: number) => void
  readonly #others: number
  #keys = 0
  /** The messages that have brought keys. */
  readonly #carriers = new Set<Passage>()

  constructor(cue: Cue & { kind: 'join' }) {
    const { index, name } = cue.newcomer
    const take = new Take(cue)
    this.#cue = cue
    this.#take = take
    this.#others = cue.peers.length - 1
    take.change(index, states.newcomer)
    take.say('start', `Peer ${index} starts. It knows only the addresses of its seeds.`, [index])
    const members = take.gauge({ peer: index, label: 'its members', max: this.#others, decimals: 0 })
    this.#recordKeys = take.gauge({ peer: index, label: 'its keys', max: cue.keys, decimals: 0 })
    let known = 0
    cue.world.tap = new Wiretap(cue.world, {
      delivered: (message) => {
        if (message.from !== index || message.kind !== 'digest') return
        take.explain('digest', `It sends peer ${message.to} a digest: the logs that it has so far.`, message, 'info')
      },
      noticed: (peer, notice, carrier) => {
        if (peer.index !== index) {
          if (notice.kind === 'peer:start' && notice.peer === name) this.#discovered(peer.index, carrier)
        } else if (notice.kind === 'peer:start') members(++known)
        else if (notice.kind === 'peer:stop') members(--known)
        else if (notice.kind === 'set') this.#copied(carrier)
      },
    })
  }

  episode(joins: number): Episode {
    const take = this.#take
    const [broadcast, exchange] = [take.count(states.broadcast), take.count(states.exchange)]
    const who = broadcast + exchange === this.#others ? 'All' : 'Not all'
    take.conclude(`${who} know the new peer: ${broadcast} by broadcast, ${exchange} by anti-entropy.`)
    return take.episode(`join 1 of ${joins}`, states, states.unaware)
  }

  #copied(carrier: Passage | undefined): void {
    const { keys, newcomer } = this.#cue
    this.#recordKeys(++this.#keys)
    if (carrier !== undefined && !this.#carriers.has(carrier)) {
      this.#carriers.add(carrier)
      this.#take.draw(carrier, 'warn')
      const text = `Peer ${carrier.from} sends it the logs that it lacks, in ${nounOf(carrier)}s.`
      this.#take.explain('copy', text, carrier, 'warn')
    }
    if (this.#keys !== keys) return
    const messages = counted(this.#carriers.size, 'message')
    const text = `Peer ${newcomer.index} has all ${counted(keys, 'key')}, from ${messages}.`
    this.#take.say('complete', text, [newcomer.index])
  }

  #discovered(peer: number, carrier: Passage | undefined): void {
    const take = this.#take
    if (take.stateOf(peer) !== undefined) return
    const isBroadcast = carrier?.kind === 'news'
    take.change(peer, isBroadcast ? states.broadcast : states.exchange)
    if (carrier === undefined) return
    take.draw(carrier, isBroadcast ? 'good' : 'warn')
    const { from, sentMs } = carrier
    if (isBroadcast) take.say('broadcast', `Peer ${from} announces the new peer by broadcast.`, [from], sentMs)
    else if (from === this.#cue.newcomer.index) {
      take.explain('known', `The new peer sends its own log, so peer ${peer} knows it.`, carrier, 'warn')
    } else take.explain('repair', `Peer ${peer} learns of it from peer ${from}, by anti-entropy.`, carrier, 'warn')
  }
}
