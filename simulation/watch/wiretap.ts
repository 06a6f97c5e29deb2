import type { Notice } from '../../lib/gossip/effects.js'
import { kindName } from '../../lib/gossip/wire/message.js'
import type { Machine } from '../world/machine.js'
import type { SimulatedPeer, WorldObserver, World } from '../world/world.js'

/** A message from one peer to another. Times are virtual milliseconds since the start of the run. */
export interface TappedMessage {
  readonly kind: ReturnType<typeof kindName>
  readonly from: number
  readonly to: number
  readonly bytes: Uint8Array
  readonly sentMs: number
  /** When the message arrived, or undefined if it hasn't. */
  readonly arrivedMs: number | undefined
  /** The digest or delta that this message responds to. */
  readonly inResponseTo: TappedMessage | undefined
}

/** Receives the messages and protocol events that a {@link Wiretap} captures. */
export interface WiretapListener {
  sent?(message: TappedMessage): void
  /** Called when a datagram is lost, which is decided at the time that it is sent. */
  lost?(message: TappedMessage): void
  /** Called when a message arrives, before its receiver reads it. */
  delivered?(message: TappedMessage): void
  /**
   * Called for each protocol event (notice), such as `set` or `peer:stop`. `carrier` is the message that caused the
   * event, or undefined if a timer caused it.
   */
  onNotice(peer: SimulatedPeer, notice: Notice, carrier: TappedMessage | undefined): void
}

/**
 * Captures a simulation's messages and protocol events, and links each one to the message that caused it. A peer
 * handles a message within a single simulation step, so everything that it sends or emits in that step was caused by
 * that message.
 */
export class Wiretap implements WorldObserver {
  readonly #world: World
  readonly #listener: WiretapListener
  readonly #sentMessages = new WeakMap<Uint8Array, TappedMessage>()
  #lastDelivered: TappedMessage | undefined
  #lastDeliveryStep = -1

  constructor(world: World, listener: WiretapListener) {
    this.#world = world
    this.#listener = listener
  }

  sent(from: Machine, address: string, bytes: Uint8Array): void {
    const to = this.#world.network.machine(address)
    if (to === undefined) return
    const carrier = this.#currentMessage()
    const isResponse = (carrier?.kind === 'digest' || carrier?.kind === 'delta') && carrier.from === to.index
    const message = { ...this.#createMessage(from, to, bytes), inResponseTo: isResponse ? carrier : undefined }
    this.#sentMessages.set(bytes, message)
    this.#listener.sent?.(message)
  }

  lost(from: Machine, to: Machine, bytes: Uint8Array): void {
    this.#listener.lost?.(this.#createMessage(from, to, bytes))
  }

  delivered(from: Machine, to: Machine, bytes: Uint8Array): void {
    const { nowMs, steps } = this.#world.time
    // Several receivers can share the same byte array.
    const sentMessage = this.#sentMessages.get(bytes) ?? this.#createMessage(from, to, bytes)
    this.#lastDelivered = { ...sentMessage, to: to.index, arrivedMs: nowMs }
    this.#lastDeliveryStep = steps
    this.#listener.delivered?.(this.#lastDelivered)
  }

  onPeerNotices(peer: SimulatedPeer, notices: readonly Notice[]): void {
    for (const notice of notices) this.#listener.onNotice(peer, notice, this.#currentMessage())
  }

  #currentMessage(): TappedMessage | undefined {
    return this.#lastDeliveryStep === this.#world.time.steps ? this.#lastDelivered : undefined
  }

  #createMessage(from: Machine, to: Machine, bytes: Uint8Array): TappedMessage {
    const sentMs = this.#world.time.nowMs
    const kind = kindName(bytes)
    return { kind, from: from.index, to: to.index, bytes, sentMs, arrivedMs: undefined, inResponseTo: undefined }
  }
}
