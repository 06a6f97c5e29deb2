/** The release that the sources are compared with. */
export const baseline = '1.2.0'

/**
 * The highest allowed ratio of each row to the baseline. A gain lowers its ceiling. A commit may raise a ceiling only
 * for correctness, and says why.
 */
export const ceilings: Readonly<Record<string, Readonly<Record<string, number>>>> = {
  events: { instructions: 0.73 },
  objects: { instructions: 1.05 },
  sets: { instructions: 0.71 },
  map: { instructions: 0.83 },
  newcomer: { instructions: 0.68 },
  listing: { instructions: 0.31 },
  calls: { instructions: 0.98 },
  call: { instructions: 1.05 },
  idle: { instructions: 1.05 },
  joining: { connections: 0.42, bytes: 0.4 },
  forming: { connections: 0.35, bytes: 0.45 },
  resting: { wakeups: 0.655, bytes: 1.05 },
  job: { statements: 1.05 },
}
