import { invalidArgument } from '../../lib/common/arguments.js'
import { checkFlag, numberFrom, type OptionChecks } from '../../lib/common/options.js'
import { checkDuration } from '../../lib/common/time/times.js'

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

/** The check for each condition. */
export const conditionChecks: OptionChecks<Conditions> = {
  loss: numberFrom(0, 1),
  latencyMs: checkLatency,
  duplication: numberFrom(0, 1),
  reordering: numberFrom(0, 1),
  corruption: numberFrom(0, 1),
  mtu: checkMtu,
  datagrams: checkFlag,
  streams: checkFlag,
}

function checkLatency(name: string, range: unknown): Conditions['latencyMs'] {
  if (!Array.isArray(range) || range.length !== 2) throw invalidArgument(name, range, '[min, max] in milliseconds')
  const min = checkDuration(`${name}[0]`, range[0])
  const max = checkDuration(`${name}[1]`, range[1])
  if (max >= min && max < Infinity) return [min, max]
  throw invalidArgument(`${name}[1]`, max, `finite and at least ${min}`)
}

function checkMtu(name: string, mtu: unknown): number {
  if (typeof mtu === 'number' && mtu >= minMtu && Math.floor(mtu) === mtu) return mtu
  throw invalidArgument(name, mtu, `an integer of at least ${minMtu}, or Infinity`)
}
