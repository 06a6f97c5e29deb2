import type { Cue } from '../scenarios/cues.js'
import { formatCount, type CellState, type Episode } from './film.js'
import { messageLabel, EpisodeBuilder, type Recorder } from './episode-builder.js'
import { Wiretap, type TappedMessage } from './wiretap.js'

const states = {
  newcomer: { glyph: '★', tone: 'info', label: 'newcomer' },
  unaware: { glyph: '·', tone: 'dim', label: 'unaware' },
  broadcast: { glyph: '●', tone: 'good', label: 'knows by broadcast' },
  exchange: { glyph: '◆', tone: 'warn', label: 'by anti-entropy' },
} satisfies Record<string, CellState>

/** Records the first join in the `join` scenario. */
export class JoinRecorder implements Recorder {
  readonly title = 'How a new peer joins'
  #firstJoin: RecordedJoin | undefined
  #joinCount = 0

  cue(cue: Cue): void {
    if (cue.kind !== 'join') return
    this.#joinCount++
    if (this.#firstJoin === undefined) this.#firstJoin = new RecordedJoin(cue)
    else cue.world.wiretap = undefined
  }

  finish(): Episode {
    return (this.#firstJoin as RecordedJoin).episode(this.#joinCount)
  }
}

/** Follows one join until the next one starts. */
class RecordedJoin {
  readonly #cue: Cue & { kind: 'join' }
  readonly #builder: EpisodeBuilder
  readonly #recordKeyCount: (keys: number) => void
  readonly #otherPeerCount: number
  #receivedKeyCount = 0
  /** The messages that delivered keys to the joining peer. */
  readonly #keyMessages = new Set<TappedMessage>()

  constructor(cue: Cue & { kind: 'join' }) {
    const { index, name } = cue.joiner
    const builder = new EpisodeBuilder(cue)
    this.#cue = cue
    this.#builder = builder
    this.#otherPeerCount = cue.peers.length - 1
    builder.setState(index, states.newcomer)
    builder.addCaption('start', `Peer ${index} starts. It knows only the addresses of its seeds.`, [index])
    const members = builder.gauge({ peer: index, label: 'its members', max: this.#otherPeerCount, decimals: 0 })
    this.#recordKeyCount = builder.gauge({ peer: index, label: 'its keys', max: cue.keys, decimals: 0 })
    let known = 0
    cue.world.wiretap = new Wiretap(cue.world, {
      delivered: (message) => {
        if (message.from !== index || message.kind !== 'digest') return
        builder.captionMessage(
          'digest',
          `It sends peer ${message.to} a digest: the logs that it has so far.`,
          message,
          'info',
        )
      },
      onNotice: (peer, notice, carrier) => {
        if (peer.index !== index) {
          if (notice.kind === 'peer:start' && notice.peer === name) this.#onDiscovered(peer.index, carrier)
        } else if (notice.kind === 'peer:start') members(++known)
        else if (notice.kind === 'peer:stop') members(--known)
        else if (notice.kind === 'set') this.#onKeyCopied(carrier)
      },
    })
  }

  episode(joins: number): Episode {
    const builder = this.#builder
    const [broadcast, exchange] = [builder.count(states.broadcast), builder.count(states.exchange)]
    const who = broadcast + exchange === this.#otherPeerCount ? 'All' : 'Not all'
    builder.addClosingCaption(`${who} know the new peer: ${broadcast} by broadcast, ${exchange} by anti-entropy.`)
    return builder.episode(`join 1 of ${joins}`, states, states.unaware)
  }

  #onKeyCopied(carrier: TappedMessage | undefined): void {
    const { keys, joiner } = this.#cue
    this.#recordKeyCount(++this.#receivedKeyCount)
    if (carrier !== undefined && !this.#keyMessages.has(carrier)) {
      this.#keyMessages.add(carrier)
      this.#builder.drawMessage(carrier, 'warn')
      const text = `Peer ${carrier.from} sends it the logs that it lacks, in ${messageLabel(carrier)}s.`
      this.#builder.captionMessage('copy', text, carrier, 'warn')
    }
    if (this.#receivedKeyCount !== keys) return
    const messages = formatCount(this.#keyMessages.size, 'message')
    const text = `Peer ${joiner.index} has all ${formatCount(keys, 'key')}, from ${messages}.`
    this.#builder.addCaption('complete', text, [joiner.index])
  }

  #onDiscovered(peer: number, carrier: TappedMessage | undefined): void {
    const builder = this.#builder
    if (builder.stateOf(peer) !== undefined) return
    const isBroadcast = carrier?.kind === 'news'
    builder.setState(peer, isBroadcast ? states.broadcast : states.exchange)
    if (carrier === undefined) return
    builder.drawMessage(carrier, isBroadcast ? 'good' : 'warn')
    const { from, sentMs } = carrier
    if (isBroadcast)
      builder.addCaption('broadcast', `Peer ${from} announces the new peer by broadcast.`, [from], sentMs)
    else if (from === this.#cue.joiner.index) {
      builder.captionMessage('known', `The new peer sends its own log, so peer ${peer} knows it.`, carrier, 'warn')
    } else
      builder.captionMessage('repair', `Peer ${peer} learns of it from peer ${from}, by anti-entropy.`, carrier, 'warn')
  }
}
