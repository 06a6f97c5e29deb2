/** The release that the sources are compared with. */
export const baseline = '1.2.0'

/**
 * The highest allowed ratio of each row to the baseline. A gain lowers its ceiling. A commit may raise a ceiling only
 * for correctness, and says why.
 */
export const ceilings: Readonly<Record<string, Readonly<Record<string, number>>>> = {
  events: { instructions: 1.05 },
  objects: { instructions: 1.05 },
  sets: { instructions: 1.05 },
  map: { instructions: 1.05 },
  newcomer: { instructions: 1.05 },
  listing: { instructions: 1.05 },
  calls: { instructions: 1.05 },
  call: { instructions: 1.05 },
  idle: { instructions: 1.05 },
  joining: { connections: 0.42, bytes: 0.4 },
  forming: { connections: 0.35, bytes: 0.45 },
  resting: { wakeups: 1.05, bytes: 1.05 },
  job: { statements: 1.05 },
}
