import { defaultConfig } from '../../lib/gossip/config.js'
import type { Notice } from '../../lib/gossip/effects.js'
import type { BarePeer } from '../peers/bare-peer.js'
import type { Cue } from '../scenarios/cues.js'
import { formatCount, formatTime, type CellState, type Episode } from './film.js'
import { messageLabel, EpisodeBuilder, type Recorder } from './episode-builder.js'
import { Wiretap, type TappedMessage } from './wiretap.js'

const states = {
  victim: { glyph: '×', tone: 'bad', label: 'crashed' },
  unaware: { glyph: '·', tone: 'dim', label: 'unaware' },
  observer: { glyph: '○', tone: 'info', label: 'observer' },
  suspects: { glyph: '?', tone: 'warn', label: 'suspects it' },
  knows: { glyph: '●', tone: 'good', label: 'knows it is dead' },
} satisfies Record<string, CellState>

/** How often the observers' phi values are sampled. */
const sampleIntervalMs = 20

/** The animation reports that phi is rising once it reaches this value, which is when its gauge visibly moves. */
const risingPhiThreshold = 0.6

/** Records the first crash in the `crash` scenario. */
export class CrashRecorder implements Recorder {
  readonly title = 'How a dead peer is detected'
  #firstCrash: RecordedCrash | undefined
  #crashCount = 0

  cue(cue: Cue): void {
    if (cue.kind !== 'crash') return
    this.#crashCount++
    this.#firstCrash ??= new RecordedCrash(cue)
  }

  finish(): Episode {
    return (this.#firstCrash as RecordedCrash).episode(this.#crashCount)
  }
}

/** Follows one crash until the crashed peer restarts. */
class RecordedCrash {
  readonly #cue: Cue & { kind: 'crash' }
  readonly #builder: EpisodeBuilder
  /** Maps each of the crashed peer's observers to a function that records the observer's phi value. */
  readonly #observers = new Map<BarePeer, (phi: number) => void>()
  #suspectedAtMs: number | undefined

  constructor(cue: Cue & { kind: 'crash' }) {
    const { victim, peers, world } = cue
    const builder = new EpisodeBuilder(cue)
    this.#cue = cue
    this.#builder = builder
    builder.setState(victim.index, states.victim)
    for (const observer of observersOf(victim, peers)) {
      const gauge = { peer: observer.index, label: `phi at peer ${observer.index}`, max: defaultConfig.phiThreshold }
      this.#observers.set(observer, builder.gauge({ ...gauge, decimals: 1 }))
    }
    for (const peer of peers) if (peer !== victim) this.#updateCell(peer)
    const observers = formatCount(this.#observers.size, 'observer')
    builder.addCaption('crash', `Peer ${victim.index} falls silent. Its heartbeats went to ${observers}.`, [
      victim.index,
    ])
    world.wiretap = new Wiretap(world, {
      onNotice: ({ index }, notice, carrier) => this.#onNotice(peers[index] as BarePeer, notice, carrier),
    })
    world.time.after(0, { run: () => this.#sample() })
  }

  episode(crashes: number): Episode {
    const [knowing, others] = [this.#builder.count(states.knows), this.#cue.peers.length - 1]
    const who = knowing === others ? 'Every survivor knows' : `Only ${knowing} of ${others} survivors know`
    this.#builder.addClosingCaption(`${who} that peer ${this.#cue.victim.index} is dead.`)
    return this.#builder.episode(`crash 1 of ${crashes}`, states, states.unaware)
  }

  #sample(): void {
    const { victim, world } = this.#cue
    if (victim.isUp) {
      world.wiretap = undefined
      return
    }
    for (const [observer, record] of this.#observers) {
      if (this.#builder.stateOf(observer.index) === states.knows) continue
      const phi = this.#phiAt(observer)
      record(phi)
      if (phi < risingPhiThreshold) continue
      this.#builder.addCaption('rising', 'No heartbeat arrives. Phi measures how unlikely that is, and rises.', [
        victim.index,
      ])
    }
    world.time.after(sampleIntervalMs * 1_000, { run: () => this.#sample() })
  }

  #onNotice(peer: BarePeer, notice: Notice, carrier: TappedMessage | undefined): void {
    const builder = this.#builder
    const { victim } = this.#cue
    if (victim.isUp || !('peer' in notice) || notice.peer !== victim.name) return
    this.#updateCell(peer)
    const isDead = notice.kind === 'peer:stop'
    if (!isDead && notice.kind !== 'suspected') return
    if (carrier !== undefined) {
      builder.drawMessage(carrier, isDead ? 'good' : 'warn')
      const text = `A ${messageLabel(carrier)} from peer ${carrier.from} spreads the ${isDead ? 'death' : 'suspicion'}.`
      builder.addCaption(`spread ${notice.kind}`, text, [carrier.from], carrier.sentMs)
    } else if (isDead) this.#onDeclaredDead(peer)
    else this.#onSuspected(peer)
  }

  #onSuspected(peer: BarePeer): void {
    const phi = this.#phiAt(peer)
    this.#observers.get(peer)?.(phi)
    this.#suspectedAtMs ??= this.#builder.nowMs
    const reading = `Phi is ${phi.toFixed(1)} at peer ${peer.index}, past the threshold ${defaultConfig.phiThreshold}`
    this.#builder.addCaption('suspected', `${reading}: it suspects ${this.#cue.victim.index}.`, [peer.index])
  }

  #onDeclaredDead(peer: BarePeer): void {
    const builder = this.#builder
    const { victim, peers } = this.#cue
    const waited = formatTime(builder.nowMs - (this.#suspectedAtMs ?? builder.startMs))
    const text = `No refutation for ${waited}: peer ${peer.index} declares it dead.`
    if (!builder.addCaption('declared', text, [peer.index])) return
    const suspicions = peer.gossip.view
      .membershipMessages(builder.nowMs)
      .filter(({ about, verdict, at }) => about === victim.name && verdict === 'suspect' && at >= builder.startMs)
    const names = new Set(suspicions.map(({ by }) => by))
    if (names.size < 2) return
    const observers = peers.filter(({ name }) => names.has(name)).map(({ index }) => index)
    const confirmed = `${names.size} observers agree. A live peer would refute them with a heartbeat.`
    builder.addCaption('confirmed', confirmed, observers, Math.max(...suspicions.map(({ at }) => at)))
  }

  #updateCell(peer: BarePeer): void {
    const state = peer.view(this.#cue.victim.name)?.state
    const trusting = this.#observers.has(peer) ? states.observer : states.unaware
    this.#builder.setState(
      peer.index,
      state === 'dead' ? states.knows : state === 'suspect' ? states.suspects : trusting,
    )
  }

  #phiAt(observer: BarePeer): number {
    return observer.gossip.view.peer(this.#cue.victim.name, this.#builder.nowMs)?.phi ?? 0
  }
}

/**
 * Returns the peers that receive the crashing peer's heartbeats, which are its successors on the hash ring. Peers that
 * only monitor it temporarily are excluded.
 */
function observersOf(victim: BarePeer, peers: readonly BarePeer[]): BarePeer[] {
  const placeOf = (peer: BarePeer): number => peer.view(peer.name)?.place ?? 0
  const distanceOf = (peer: BarePeer): number => (placeOf(peer) - placeOf(victim)) >>> 0
  return peers
    .filter((peer) => peer.view(victim.name)?.isWatched === true)
    .sort((a, b) => distanceOf(a) - distanceOf(b))
    .slice(0, defaultConfig.observers)
}
