/** Each acknowledgment stands for this many saved bytes. */
export const bytesPerAck = 256 << 10

/** The sender waits while this many saved bytes are unacknowledged. */
export const maxUnackedBytes = 2 << 20

/**
 * Flow control for the bytes that compression saves on one connection.
 *
 * Pushes and large table repairs are paced only by the socket buffers, which hold up to eight times as much data when
 * it is compressed. A slow reader would need that much longer to reach the next call or heartbeat, and could declare
 * the sender dead. With this window, compression adds a fixed amount at most.
 */
export class CompressionWindow {
  #unackedSent = 0
  #unackedReceived = 0

  /** Whether the sender has to wait for an acknowledgment. */
  get isFull(): boolean {
    return this.#unackedSent >= maxUnackedBytes
  }

  sent(savedBytes: number): void {
    this.#unackedSent += savedBytes
  }

  /** Handles an acknowledgment, and returns whether the sender can now resume. */
  acknowledged(): boolean {
    const wasFull = this.isFull
    this.#unackedSent = Math.max(0, this.#unackedSent - bytesPerAck)
    return wasFull && !this.isFull
  }

  /** Records decoded input, and returns the number of acknowledgments to send for it. */
  received(savedBytes: number): number {
    const total = this.#unackedReceived + savedBytes
    this.#unackedReceived = total % bytesPerAck
    return Math.floor(total / bytesPerAck)
  }
}
