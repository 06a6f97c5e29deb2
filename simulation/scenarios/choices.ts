/** A scenario, as the command line lists it. */
export interface ScenarioInfo {
  readonly name: string
  /** Description for the help, one line. */
  readonly about: string
  /** Its own command line options, beside those of all scenarios: `updates`, `without` … */
  readonly options: readonly string[]
  /** Whether keys come from all peers. Their copies then take far more memory than the membership. */
  readonly allWrite?: boolean
}

const chaosOptions = ['count', 'steps', 'without', 'shrink', 'beside']

/**
 * All scenarios, in the order of the help. They are apart from their code, so that the command line can list them
 * without the simulator.
 */
export const choices = {
  converge: {
    name: 'converge',
    about: 'time for a new value to reach every peer',
    options: ['updates', 'watch'],
  },
  idle: {
    name: 'idle',
    about: 'traffic and CPU time of an idle cluster',
    options: ['seconds'],
  },
  crash: {
    name: 'crash',
    about: 'time to detect an unresponsive host, and the false positive rate',
    options: ['crashes', 'seconds', 'pausing', 'watch'],
  },
  join: {
    name: 'join',
    about: 'time for a joining peer to sync all keys and be discovered',
    options: ['joins', 'watch'],
    allWrite: true,
  },
  churn: {
    name: 'churn',
    about: 'convergence and retained memory as peers keep joining and leaving',
    options: ['joins'],
    allWrite: true,
  },
  partition: {
    name: 'partition',
    about: 'time to detect a network partition and recover from it',
    options: ['seconds', 'watch'],
    allWrite: true,
  },
  overload: {
    name: 'overload',
    about: 'staleness, fairness and recovery on an overloaded network',
    options: ['updates', 'seconds'],
    allWrite: true,
  },
  gray: {
    name: 'gray',
    about: 'calls while one peer has a one-way outage, packet loss, a broken link or a small MTU',
    options: ['seconds', 'count'],
    allWrite: true,
  },
  chaos: {
    name: 'chaos',
    about: 'check invariants and convergence under all kinds of random faults',
    options: chaosOptions,
  },
  signed: {
    name: 'signed',
    about: 'chaos with authenticated peers and signed logs',
    options: chaosOptions,
  },
  maps: {
    name: 'maps',
    about: 'chaos with all peers writing to the same shared map keys',
    options: chaosOptions,
  },
  dispatch: {
    name: 'dispatch',
    about: 'check that calls settle once, correctly and on time under faults',
    options: chaosOptions,
  },
} satisfies Readonly<Record<string, ScenarioInfo>>
