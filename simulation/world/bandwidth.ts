import { describeValue } from '../../lib/common/arguments.js'

/** A machine's bandwidth limits in bytes per second, including headers. Omitted or `undefined` limits are unchanged. */
export interface Bandwidth {
  /** The limit on the machine's total outbound traffic, in bytes per second. Default: `Infinity`. */
  readonly sendBytesPerSecond?: number | undefined
  /** The limit on the machine's total inbound traffic, in bytes per second. Default: `Infinity`. */
  readonly receiveBytesPerSecond?: number | undefined
}

/** Datagrams that would wait longer behind other datagrams are lost. */
const maxDatagramQueueUs = 50_000

/** One direction of a machine's narrow link. Datagrams go first, and TCP segments take the remaining time in turn. */
export class Bottleneck {
  readonly #usPerByte: number
  /** Times at which all datagrams so far have passed, and all packets. */
  #datagramsUntilUs = 0
  #untilUs = 0

  constructor(bytesPerSecond: number) {
    this.#usPerByte = 1_000_000 / bytesPerSecond
  }

  /** Whether it would drop a datagram. */
  isFull(nowUs: number): boolean {
    return this.#datagramsUntilUs - nowUs > maxDatagramQueueUs
  }

  /** Queues a packet. Returns the microseconds until it has passed. */
  queue(via: 'datagram' | 'stream', bytes: number, nowUs: number): number {
    const us = bytes * this.#usPerByte
    this.#untilUs = Math.max(nowUs, this.#untilUs) + us
    if (via === 'stream') return this.#untilUs - nowUs
    this.#datagramsUntilUs = Math.max(nowUs, this.#datagramsUntilUs) + us
    return this.#datagramsUntilUs - nowUs
  }
}

/** @throws RangeError */
export function checkBandwidth(bandwidth: Bandwidth): Bandwidth {
  for (const name of ['sendBytesPerSecond', 'receiveBytesPerSecond'] as const) {
    const value = bandwidth[name]
    if (value === undefined || (typeof value === 'number' && value >= 1)) continue
    throw new RangeError(`${name} must be a number of at least 1, or Infinity, got ${describeValue(value)}`)
  }
  return bandwidth
}

/** The bottleneck for a limit. Undefined: there is no limit. */
export function createBottleneck(bytesPerSecond: number): Bottleneck | undefined {
  return bytesPerSecond === Infinity ? undefined : new Bottleneck(bytesPerSecond)
}
