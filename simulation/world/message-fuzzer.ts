import { updateChecksum, initialChecksum } from '../../lib/common/pure/hash.js'
import { pick, type Random } from '../../lib/common/pure/random.js'
import { VirtualTransport } from './transport.js'
import type { World } from './world.js'

/** Number of recorded messages. */
const maxRecorded = 64

/** Position of the cluster tag in a message. */
const tagOffset = 3
const tagEndOffset = 11

/** Checksum at the end of a datagram. */
const checksumBytes = 4

const mutations = ['noise', 'cut', 'flip', 'replay', 'foreign'] as const

interface RecordedMessage {
  readonly via: 'datagram' | 'stream'
  readonly bytes: Uint8Array
}

/**
 * Sends invalid messages to peers from a machine of its own: noise, and messages that it has recorded and then
 * truncated, damaged, repeated or moved to another cluster. Peers must not be affected.
 */
export class MessageFuzzer {
  readonly #world: World
  readonly #random: Random
  readonly #transport: VirtualTransport
  readonly #recorded: RecordedMessage[] = []

  constructor(world: World, random: Random) {
    this.#world = world
    this.#random = random
    const machine = world.addMachine()
    machine.boot()
    this.#transport = new VirtualTransport(machine, world.network)
    const ignore = (): void => {}
    this.#transport.openNow(
      { maxDatagramBytes: 1_400, maxFrameBytes: 16 << 20 },
      {
        datagram: ignore,
        frame: ignore,
        linkUp: ignore,
        linkDown: ignore,
        drained: ignore,
        rejected: ignore,
        error: ignore,
      },
    )
    // its own messages are not recorded: changing the cluster tag twice would restore a valid message
    world.onDelivery = (via, bytes, from) => from === machine || this.#record(via, bytes)
  }

  /** Sends one invalid message to a peer. */
  send(peer: string): void {
    const mutation = pick(this.#random, mutations) ?? 'noise'
    const recorded = pick(this.#random, this.#recorded)
    if (mutation === 'noise' || recorded === undefined) return this.#send(peer, this.#noise())
    const { via, bytes } = recorded
    // a frame that was cut still has its first records
    if (mutation === 'replay' || mutation === 'cut') this.#world.checker.truth.replayedAtMs = this.#world.time.nowMs
    if (mutation === 'replay') return this.#send(peer, recorded)
    if (mutation === 'cut') return this.#send(peer, { via, bytes: bytes.subarray(0, this.#random.below(bytes.length)) })
    // frames have no checksum, so a peer cannot detect these two mutations in them
    if (via === 'stream') return
    this.#send(peer, { via, bytes: mutation === 'flip' ? this.#flipped(bytes) : withForeignClusterTag(bytes) })
  }

  #record(via: 'datagram' | 'stream', bytes: Uint8Array): void {
    const at = this.#recorded.length < maxRecorded ? this.#recorded.length : this.#random.below(maxRecorded * 8)
    if (at < maxRecorded) this.#recorded[at] = { via, bytes: bytes.slice() }
  }

  #send(peer: string, { via, bytes }: RecordedMessage): void {
    if (via === 'datagram') this.#transport.sendDatagram(peer, [bytes])
    else this.#transport.sendFrame(peer, [bytes])
  }

  #noise(): RecordedMessage {
    const bytes = new Uint8Array(this.#random.below(1_401)).map(() => this.#random.below(256))
    return { via: this.#random.below(2) === 0 ? 'datagram' : 'stream', bytes }
  }

  #flipped(bytes: Uint8Array): Uint8Array {
    const copy = bytes.slice()
    const at = this.#random.below(Math.max(1, copy.length))
    copy[at] = (copy[at] ?? 0) ^ (1 + this.#random.below(255))
    return copy
  }
}

/** The message as a peer of another cluster would send it, with a valid checksum. */
function withForeignClusterTag(bytes: Uint8Array): Uint8Array {
  const copy = bytes.slice()
  for (let at = tagOffset; at < tagEndOffset && at < copy.length; at++) copy[at] = (copy[at] ?? 0) ^ 0x55
  const ends = copy.length - checksumBytes
  if (ends >= tagEndOffset) new DataView(copy.buffer).setUint32(ends, updateChecksum(initialChecksum, copy, 0, ends))
  return copy
}
