import { invalidArgument } from '../../common/arguments.js'
import { checkFlag, checkNumber, numberFrom, OptionReader, type WithDefaults } from '../../common/options.js'

/** The faults to inject into an in-memory queue. See {@link MemoryQueue.setFaults}. */
export interface QueueFaults {
  /**
   * The fraction of operations that fail with `ERR_QUEUE`, from 0 to 1. About half of the failed writes still take
   * effect. Default: 0.
   */
  failures?: number | undefined
  /** The minimum and maximum one-way latency to and from the queue, in milliseconds. Default: `[0, 0]`. */
  latencyMs?: readonly [number, number] | undefined
  /** Whether the queue is unreachable, so that all operations fail without taking effect. Default: `false`. */
  isAway?: boolean | undefined
}

export type Faults = Readonly<WithDefaults<QueueFaults>>

export const noFaults: Faults = { failures: 0, latencyMs: [0, 0], isAway: false }

const maxLatencyMs = 3_600_000
const faultOptions = new OptionReader<QueueFaults>({
  failures: numberFrom(0, 1),
  latencyMs: checkLatency,
  isAway: checkFlag,
})

/**
 * Validates the fault options, and fills in the defaults.
 *
 * @throws TelepathineError `ERR_OPTION` if an option is invalid
 */
export function checkFaults(given: QueueFaults): Faults {
  return { ...noFaults, ...faultOptions.read(given) }
}

function checkLatency(name: string, range: unknown): readonly [number, number] {
  if (!Array.isArray(range) || range.length !== 2) throw invalidArgument(name, range, '[shortest, longest]')
  const shortest = checkNumber(`${name}[0]`, range[0], 0, maxLatencyMs)
  return [shortest, checkNumber(`${name}[1]`, range[1], shortest, maxLatencyMs)]
}
