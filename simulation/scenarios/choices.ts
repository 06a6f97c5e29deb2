/** Describes a scenario for the CLI. */
export interface ScenarioInfo {
  readonly name: string
  /** A one-line description for the help text. */
  readonly about: string
  /** The CLI options that this scenario accepts in addition to the common ones, such as `updates` or `without`. */
  readonly options: readonly string[]
  /** Whether all peers write keys. If so, the replicated keys use far more memory than the membership does. */
  readonly allWrite?: boolean
}

const chaosOptions = ['count', 'steps', 'without', 'shrink', 'beside']

/**
 * All scenarios, in the order that the help text lists them. They are described separately from their code, so that the
 * CLI can list them without loading the simulator.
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
