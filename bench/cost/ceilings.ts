/** The release that the current source is compared with. */
export const baselineVersion = '2.0.0'

/**
 * For each workload and metric, the maximum allowed ratio of the current cost to the baseline release's. Lower a ratio
 * after an improvement. Only raise one for the sake of correctness, and explain why in the commit.
 */
export const maxCostRatios: Readonly<Record<string, Readonly<Record<string, number>>>> = {
  events: { instructions: 1.04 },
  objects: { instructions: 1.05 },
  sets: { instructions: 1.04 },
  map: { instructions: 1.02 },
  newcomer: { instructions: 1.03 },
  listing: { instructions: 1.05 },
  calls: { instructions: 1.02 },
  call: { instructions: 1.05 },
  idle: { instructions: 1.03 },
  joining: { connections: 1.05, bytes: 1.05 },
  forming: { connections: 1.05, bytes: 1.05 },
  resting: { wakes: 1.03, bytes: 1, 'wakes, 1 left': 1.03 },
  job: { trips: 1, statements: 1.02 },
  delivery: { trips: 1, statements: 1.02 },
  backlog: { trips: 1.02 },
  polling: { trips: 1 },
  session: { reading: 1, writing: 1 },
  set: { instructions: 1.05 },
  spreading: { datagrams: 1.02, bytes: 1.05 },
  counter: { bytes: 1.05 },
  split40: { 'bytes, split': 1.05, 'connections, split': 1.25, 'bytes, healing': 1.35, 'connections, healing': 1.2 },
  split80: { 'bytes, split': 1.05, 'connections, split': 1.25, 'bytes, healing': 1.35, 'connections, healing': 1.2 },
  narrow: { bytes: 1.1 },
  large: { instructions: 1.02 },
  buffers: { '100 kB text': 1.05, '2 MB text': 1.05, '100 kB bytes': 1.05 },
}
