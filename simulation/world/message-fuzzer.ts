import { updateChecksum, initialChecksum } from '../../lib/common/pure/hash.js'
import { pick, type Random } from '../../lib/common/pure/random.js'
import { VirtualTransport } from './transport.js'
import type { World } from './world.js'

/** Maximum number of messages that are recorded. */
const maxRecordedMessages = 64

/** The offset of the cluster tag in a message. */
const tagOffset = 3
const tagEndOffset = 11

/** The size of the checksum at the end of a datagram. */
const checksumBytes = 4

const mutations = ['noise', 'cut', 'flip', 'replay', 'foreign'] as const

interface RecordedMessage {
  readonly via: 'datagram' | 'stream'
  readonly bytes: Uint8Array
}

/**
 * Sends invalid messages to peers from a separate machine. It sends random bytes, and captured messages that it
 * truncates, corrupts, replays or tags for another cluster. Peers must not be affected by any of them.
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
    // Don't record the fuzzer's own messages, because changing the cluster tag twice would restore a valid message.
    world.onDelivery = (via, bytes, from) => from === machine || this.#record(via, bytes)
  }

  /** Sends one invalid message to a peer, unless the randomly chosen mutation doesn't apply to the chosen message. */
  send(peer: string): void {
    const mutation = pick(this.#random, mutations) ?? 'noise'
    const recorded = pick(this.#random, this.#recorded)
    if (mutation === 'noise' || recorded === undefined) return this.#send(peer, this.#createRandomMessage())
    const { via, bytes } = recorded
    // Treat a truncated message as a replay too, because a truncated frame still contains its first few records.
    if (mutation === 'replay' || mutation === 'cut') this.#world.checker.truth.lastReplayAtMs = this.#world.time.nowMs
    if (mutation === 'replay') return this.#send(peer, recorded)
    if (mutation === 'cut') return this.#send(peer, { via, bytes: bytes.subarray(0, this.#random.below(bytes.length)) })
    // Don't send the `flip` (corrupted byte) and `foreign` (wrong cluster) mutations over a stream. Frames have no
    // checksum, so a peer couldn't detect them.
    if (via === 'stream') return
    this.#send(peer, { via, bytes: mutation === 'flip' ? this.#corruptOneByte(bytes) : withForeignClusterTag(bytes) })
  }

  #record(via: 'datagram' | 'stream', bytes: Uint8Array): void {
    const at =
      this.#recorded.length < maxRecordedMessages ? this.#recorded.length : this.#random.below(maxRecordedMessages * 8)
    if (at < maxRecordedMessages) this.#recorded[at] = { via, bytes: bytes.slice() }
  }

  #send(peer: string, { via, bytes }: RecordedMessage): void {
    if (via === 'datagram') this.#transport.sendDatagram(peer, [bytes])
    else this.#transport.sendFrame(peer, [bytes])
  }

  #createRandomMessage(): RecordedMessage {
    const bytes = new Uint8Array(this.#random.below(1_401)).map(() => this.#random.below(256))
    return { via: this.#random.below(2) === 0 ? 'datagram' : 'stream', bytes }
  }

  #corruptOneByte(bytes: Uint8Array): Uint8Array {
    const copy = bytes.slice()
    const at = this.#random.below(Math.max(1, copy.length))
    copy[at] = (copy[at] ?? 0) ^ (1 + this.#random.below(255))
    return copy
  }
}

/** Returns the message as a peer in another cluster would send it, with a valid checksum. */
function withForeignClusterTag(bytes: Uint8Array): Uint8Array {
  const copy = bytes.slice()
  for (let at = tagOffset; at < tagEndOffset && at < copy.length; at++) copy[at] = (copy[at] ?? 0) ^ 0x55
  const ends = copy.length - checksumBytes
  if (ends >= tagEndOffset) new DataView(copy.buffer).setUint32(ends, updateChecksum(initialChecksum, copy, 0, ends))
  return copy
}
