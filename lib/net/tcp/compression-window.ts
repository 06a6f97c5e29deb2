/** Each acknowledgment covers this many decompressed bytes. */
export const bytesPerAck = 128 << 10

/**
 * The sender pauses while this many bytes are unacknowledged. It matches Linux's default limit for a send buffer: less
 * would reduce throughput on high-latency links, and more would delay calls to a slow reader.
 */
export const maxUnackedBytes = 4 << 20

/**
 * Flow control for the compressed chunks of one connection, measured by their decompressed size.
 *
 * Without it, bulk transfers would be throttled only by the socket buffers, which hold up to eight times as much data
 * when it is compressed. A slow reader would need that much longer to reach the next call or heartbeat, and could
 * declare the sender dead.
 */
export class CompressionWindow {
  #unackedSent = 0
  #unackedReceived = 0

  /** Whether the sender has to wait for an acknowledgment. */
  get isFull(): boolean {
    return this.#unackedSent >= maxUnackedBytes
  }

  recordSent(bytes: number): void {
    this.#unackedSent += bytes
  }

  /** Handles an acknowledgment, and returns whether the sender can now resume. */
  handleAck(): boolean {
    const wasFull = this.isFull
    this.#unackedSent = Math.max(0, this.#unackedSent - bytesPerAck)
    return wasFull && !this.isFull
  }

  /** Records decoded input, and returns the number of acknowledgments to send for it. */
  recordReceived(bytes: number): number {
    const total = this.#unackedReceived + bytes
    this.#unackedReceived = total % bytesPerAck
    return Math.floor(total / bytesPerAck)
  }
}
