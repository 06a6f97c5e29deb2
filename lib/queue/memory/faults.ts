import { refuse } from '../../common/arguments.js'
import { checkFlag, checkNumber, OptionReader, type Filled } from '../../common/options.js'

/** Faults of a queue in memory; see {@link MemoryQueue.setFaults}. */
export interface QueueFaults {
  /** Share of calls that fail with `ERR_QUEUE`, from 0 to 1; default 0. Half of them have had their effect. */
  failures?: number | undefined
  /** Shortest and longest time of each way to the queue and back, milliseconds; default `[0, 0]`. */
  latencyMs?: readonly [number, number] | undefined
  /** Whether the queue is out of reach, so that all calls fail without effect; default false. */
  isAway?: boolean | undefined
}

export type Faults = Readonly<Filled<QueueFaults>>

export const noFaults: Faults = { failures: 0, latencyMs: [0, 0], isAway: false }

const latencyMsMax = 3_600_000
const faultOptions = new OptionReader<QueueFaults>(['failures', 'latencyMs', 'isAway'])

/** @throws TelepathineError `ERR_OPTION` */
export function checkFaults(given: QueueFaults): Faults {
  const { failures = 0, latencyMs = noFaults.latencyMs, isAway = false } = faultOptions.read(given)
  if (!Array.isArray(latencyMs) || latencyMs.length !== 2) throw refuse('latencyMs', latencyMs, '[shortest, longest]')
  const shortest = checkNumber('latencyMs[0]', latencyMs[0], 0, latencyMsMax)
  return {
    failures: checkNumber('failures', failures, 0, 1),
    latencyMs: [shortest, checkNumber('latencyMs[1]', latencyMs[1], shortest, latencyMsMax)],
    isAway: checkFlag('isAway', isAway),
  }
}
