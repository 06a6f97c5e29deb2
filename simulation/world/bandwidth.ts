/** A machine's bandwidth limits in bytes per second, including headers. Omitted or `undefined` limits are unchanged. */
export interface Bandwidth {
  /** The limit on the machine's total outbound traffic, in bytes per second. Default: `Infinity`. */
  readonly sendBytesPerSecond?: number | undefined
  /** The limit on the machine's total inbound traffic, in bytes per second. Default: `Infinity`. */
  readonly receiveBytesPerSecond?: number | undefined
}

/** A datagram is dropped if it would have to wait longer than this behind other datagrams. */
const maxDatagramQueueUs = 50_000

/**
 * One direction of a machine's bandwidth-limited link. Datagrams have priority, and TCP segments share the remaining
 * capacity.
 */
export class Bottleneck {
  readonly #usPerByte: number
  /**
   * `#datagramsBusyUntilUs` is the time at which the queued datagrams finish transmitting. `#busyUntilUs` is the same
   * for all queued packets, including TCP segments.
   */
  #datagramsBusyUntilUs = 0
  #busyUntilUs = 0

  constructor(bytesPerSecond: number) {
    this.#usPerByte = 1_000_000 / bytesPerSecond
  }

  /** Whether a new datagram would be dropped. */
  isFull(nowUs: number): boolean {
    return this.#datagramsBusyUntilUs - nowUs > maxDatagramQueueUs
  }

  /** Queues a packet, and returns the number of microseconds until it has been transmitted. */
  queue(via: 'datagram' | 'stream', bytes: number, nowUs: number): number {
    const us = bytes * this.#usPerByte
    this.#busyUntilUs = Math.max(nowUs, this.#busyUntilUs) + us
    if (via === 'stream') return this.#busyUntilUs - nowUs
    this.#datagramsBusyUntilUs = Math.max(nowUs, this.#datagramsBusyUntilUs) + us
    return this.#datagramsBusyUntilUs - nowUs
  }
}

/** Creates a bottleneck for a limit, or returns undefined if the limit is Infinity. */
export function createBottleneck(bytesPerSecond: number): Bottleneck | undefined {
  return bytesPerSecond === Infinity ? undefined : new Bottleneck(bytesPerSecond)
}
