import type { Cue } from '../scenarios/cues.js'
import type { World } from '../world/world.js'
import type { Arrow, Caption, CellState, StateChange, Episode, Gauge, Tone } from './film.js'
import type { TappedMessage } from './wiretap.js'

/** Records one episode of a scenario, such as a single crash or join, so that it can be played as an animation. */
export interface Recorder {
  /** A heading that says what the episode shows. */
  readonly title: string
  cue(cue: Cue): void
  /** Returns the episode. Called after the run has finished. */
  finish(): Episode
}

/**
 * Collects the state changes, captions, arrows and gauges of an animated episode. Times passed to its methods are
 * relative to the start of the run.
 */
export class EpisodeBuilder {
  readonly startMs: number
  readonly #world: World
  readonly #peerCount: number
  readonly #changes: StateChange[] = []
  readonly #states = new Map<number, CellState>()
  readonly #captions = new Map<string, Caption>()
  readonly #arrows: Arrow[] = []
  readonly #gauges: Gauge[] = []

  constructor({ world, peers }: Cue) {
    this.#world = world
    this.#peerCount = peers.length
    this.startMs = world.time.nowMs
  }

  get nowMs(): number {
    return this.#world.time.nowMs
  }

  /** The time of the latest state change. */
  get lastChangeMs(): number {
    return this.startMs + (this.#changes.at(-1)?.atMs ?? 0)
  }

  /** Returns a peer's current state, or undefined if it is still in the initial state. */
  stateOf(peer: number): CellState | undefined {
    return this.#states.get(peer)
  }

  /** Returns the number of peers that have changed to a state and are still in it. */
  count(state: CellState): number {
    return [...this.#states.values()].filter((each) => each === state).length
  }

  setState(peer: number, state: CellState): void {
    if (this.#states.get(peer) === state) return
    this.#states.set(peer, state)
    this.#changes.push({ atMs: this.nowMs - this.startMs, peer, state })
  }

  /** Adds a caption and returns true, unless there already is one for this topic. */
  addCaption(topic: string, text: string, about: readonly number[] = [], atMs = this.nowMs): boolean {
    if (this.#captions.has(topic)) return false
    this.#captions.set(topic, { atMs: Math.max(0, atMs - this.startMs), text, about })
    return true
  }

  /** Adds a caption about a message, starting when it was sent, and draws the message with a label. */
  captionMessage(topic: string, text: string, message: TappedMessage, tone: Tone, label = messageLabel(message)): void {
    if (this.addCaption(topic, text, [message.from, message.to], message.sentMs)) this.drawMessage(message, tone, label)
  }

  /** Adds the closing caption, which appears after all state changes and all other captions. */
  addClosingCaption(text: string): void {
    const saidMs = Math.max(...[...this.#captions.values()].map(({ atMs }) => atMs))
    const atMs = Math.max(this.#changes.at(-1)?.atMs ?? 0, saidMs)
    this.#captions.set('end', { atMs, text, about: [] })
  }

  drawMessage({ from, to, sentMs, arrivedMs }: TappedMessage, tone: Tone, label?: string): void {
    const arrived = arrivedMs === undefined ? undefined : arrivedMs - this.startMs
    this.#arrows.push({ from, to, sentMs: sentMs - this.startMs, arrivedMs: arrived, tone, label })
  }

  /** Adds a gauge, and returns a function that records its current value. */
  gauge(gauge: Omit<Gauge, 'samples'>): (value: number) => void {
    const samples: Gauge['samples'] = []
    this.#gauges.push({ ...gauge, samples })
    return (exact) => {
      const value = Number(exact.toFixed(gauge.decimals))
      const atMs = this.nowMs - this.startMs
      if (samples.at(-1)?.[0] === atMs) samples.pop()
      if (samples.at(-1)?.[1] !== value) samples.push([atMs, value])
    }
  }

  episode(part: string, states: Readonly<Record<string, CellState>>, initial: CellState): Episode {
    return {
      part,
      groups: [Array.from({ length: this.#peerCount }, (_, index) => index)],
      states: Object.values(states),
      initial,
      changes: this.#changes,
      captions: [...this.#captions.values()].sort((a, b) => a.atMs - b.atMs),
      arrows: this.#arrows,
      gauges: this.#gauges,
    }
  }
}

/** Returns the word that captions use for a message's kind. */
export function messageLabel({ kind }: TappedMessage): string {
  return kind === 'news' ? 'broadcast' : kind
}
