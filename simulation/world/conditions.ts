import { describeValue } from '../../lib/common/arguments.js'

/** The network conditions in one direction of a link between two machines. */
export interface Conditions {
  /** The probability that a datagram is lost, from 0 to 1. Streams retransmit, so loss only delays them. */
  readonly loss: number
  /** The one-way latency range as `[min, max]`, in milliseconds. Latency is uniformly distributed over this range. */
  readonly latencyMs: readonly [number, number]
  /** The probability that a datagram is delivered twice, from 0 to 1. */
  readonly duplication: number
  /** The probability that a datagram is reordered (delayed by up to ten times the maximum latency), from 0 to 1. */
  readonly reordering: number
  /** The probability that one bit in a datagram is flipped, from 0 to 1. Streams aren't affected. */
  readonly corruption: number
  /**
   * The maximum IP packet size, in bytes. A datagram is silently dropped if it exceeds this size, including 28 bytes of
   * IPv4 and UDP headers. Streams aren't affected. Default: `Infinity`.
   */
  readonly mtu?: number
  /** Whether the link allows datagrams (UDP). */
  readonly datagrams: boolean
  /** Whether the link allows streams (TCP). */
  readonly streams: boolean
}

/** A partial update to a link's {@link Conditions}. Omitted or `undefined` fields are left unchanged. */
export type ConditionChanges = { readonly [Name in keyof Conditions]?: Conditions[Name] | undefined }

/** The size of the IPv4 and UDP headers. Simulated machines always use IPv4. */
export const packetHeaderBytes = 28

/** Every IPv4 link must support packets of this size (RFC 791). */
const minMtu = 68

/** The conditions on a healthy local network. */
export const localNetwork: Conditions = {
  loss: 0,
  latencyMs: [0.5, 1.5],
  duplication: 0,
  reordering: 0,
  corruption: 0,
  mtu: Infinity,
  datagrams: true,
  streams: true,
}

/**
 * Returns the conditions if they are valid.
 *
 * @throws RangeError if a condition is out of range
 */
export function checkConditions(conditions: Conditions): Conditions {
  for (const chance of ['loss', 'duplication', 'reordering', 'corruption'] as const) {
    const value = conditions[chance]
    if (!(value >= 0 && value <= 1)) throw new RangeError(`${chance} must be from 0 to 1, got ${describeValue(value)}`)
  }
  const [min, max] = conditions.latencyMs
  if (!(min >= 0 && max >= min && max < Infinity)) {
    const got = `[${describeValue(min)}, ${describeValue(max)}]`
    throw new RangeError(`latencyMs must be [min, max] with 0 <= min <= max, got ${got}`)
  }
  const { mtu = Infinity } = conditions
  if (mtu !== Infinity && !(Number.isInteger(mtu) && mtu >= minMtu)) {
    throw new RangeError(`mtu must be an integer of at least ${minMtu}, or Infinity, got ${describeValue(mtu)}`)
  }
  return conditions
}
