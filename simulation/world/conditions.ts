import { describe } from '../../lib/common/arguments.js'

/** Behaviour of one direction of a link between two machines. */
export interface Conditions {
  /** Probability that a datagram gets lost, 0 .. 1. Streams retransmit: for them, loss shows as delay. */
  readonly loss: number
  /** One-way latency `[least, most]`, milliseconds, uniformly distributed. */
  readonly latencyMs: readonly [number, number]
  /** Probability that a datagram arrives twice, 0 .. 1. */
  readonly duplication: number
  /** Probability that others overtake a datagram, 0 .. 1. It is delayed by up to ten times the longest latency. */
  readonly reordering: number
  /** Probability that one bit of a datagram flips, 0 .. 1. Streams are not affected. */
  readonly corruption: number
  /**
   * Largest IP packet, bytes; default `Infinity`. A datagram vanishes if it exceeds this with the 28 bytes of its IPv4
   * and UDP headers. Streams are not affected.
   */
  readonly mtu?: number
  /** Whether datagrams (UDP) get through at all. */
  readonly datagrams: boolean
  /** Whether streams (TCP) get through at all. */
  readonly streams: boolean
}

/** Conditions to change. Those that are left out or `undefined` stay. */
export type ConditionChanges = { readonly [Name in keyof Conditions]?: Conditions[Name] | undefined }

/** Headers of IPv4 and UDP: simulated machines have IPv4 addresses. */
export const packetHeaderBytes = 28

/** Every IPv4 link carries packets of this size (RFC 791). */
const mtuMin = 68

/** A good local network. */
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
 * @throws RangeError
 */
export function checkConditions(conditions: Conditions): Conditions {
  for (const chance of ['loss', 'duplication', 'reordering', 'corruption'] as const) {
    const value = conditions[chance]
    if (!(value >= 0 && value <= 1)) throw new RangeError(`${chance} must be from 0 to 1, got ${value}`)
  }
  const [least, most] = conditions.latencyMs
  if (!(least >= 0 && most >= least && most < Infinity)) {
    throw new RangeError(`latencyMs must be [least, most] with 0 <= least <= most, got [${least}, ${most}]`)
  }
  const { mtu = Infinity } = conditions
  if (mtu !== Infinity && !(Number.isInteger(mtu) && mtu >= mtuMin)) {
    throw new RangeError(`mtu must be an integer from ${mtuMin}, or Infinity, got ${describe(mtu)}`)
  }
  return conditions
}
