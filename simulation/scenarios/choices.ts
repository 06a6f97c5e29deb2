/** A scenario, as the command line lists it. */
export interface Choice {
  readonly name: string
  /** Description for the help, one line. */
  readonly about: string
  /** Its own command line options, beside those of all scenarios: `updates`, `without` … */
  readonly options: readonly string[]
  /** Whether keys come from all peers. Their copies then take far more memory than the membership. */
  readonly allWrite?: boolean
}

const ofChaos = ['count', 'steps', 'without', 'shrink', 'beside']

/**
 * All scenarios, in the order of the help. They are apart from their code, so that the command line can list them
 * without the simulator.
 */
export const choices = {
  converge: {
    name: 'converge',
    about: 'how long a new value takes to reach every peer',
    options: ['updates', 'watch'],
  },
  idle: {
    name: 'idle',
    about: 'traffic and CPU time of an idle cluster',
    options: ['seconds'],
  },
  crash: {
    name: 'crash',
    about: 'how long the survivors take to detect a silent host, and how often they are wrong',
    options: ['crashes', 'seconds', 'pausing', 'watch'],
  },
  join: {
    name: 'join',
    about: 'how long a new peer takes to receive all keys, and the others to discover it',
    options: ['joins', 'watch'],
    allWrite: true,
  },
  churn: {
    name: 'churn',
    about: 'peers come and go all the time: convergence, and what departed peers leave in memory',
    options: ['joins'],
    allWrite: true,
  },
  partition: {
    name: 'partition',
    about: 'how long a cluster takes to detect a partition, and to recover from it',
    options: ['seconds', 'watch'],
    allWrite: true,
  },
  overload: {
    name: 'overload',
    about: 'more updates than the network can carry: staleness, fairness and recovery',
    options: ['updates', 'seconds'],
    allWrite: true,
  },
  gray: {
    name: 'gray',
    about: 'calls while one peer is deaf, mute, lossy, cut from another, or behind a small MTU',
    options: ['seconds', 'count'],
    allWrite: true,
  },
  chaos: {
    name: 'chaos',
    about: 'random faults of all kinds: no invariant may be violated, and the cluster must converge',
    options: ofChaos,
  },
  signed: {
    name: 'signed',
    about: 'chaos with authenticated peers and signed logs',
    options: ofChaos,
  },
  maps: {
    name: 'maps',
    about: 'chaos with shared maps: all peers write to the same keys',
    options: ofChaos,
  },
  dispatch: {
    name: 'dispatch',
    about: 'calls between peers during random faults: one correct outcome each, in time',
    options: ofChaos,
  },
} satisfies Readonly<Record<string, Choice>>
