import type { RuleCheck } from '../findings.js'

/** The guarantees that the search checks, as listed in the entities guide. */
export const rules = {
  errors: 'a program gets only the documented errors',
  invariants: 'the invariants of the simulation hold, such as that a stopped peer has no timers',
  deadline: 'a call ends by its deadline',
  once: 'a call is begun at most once, and not at all if its error says so',
  linearizable: 'the calls of a key take effect in one order, which agrees with their times',
  lease: 'with a queue, an owner that was replaced returns no result',
  single: 'a key has one instance at a time',
  serial: 'the methods and hooks of a key run one at a time, and `close` is the last of an instance',
  token: 'with a queue, the token of a key rises with each owner',
  stays: 'an entity moves only when hosts come or go, or lose their lease',
  open: 'an idle entity is open only if it is kept open',
  events: 'a listener gets the events of stored changes, once and in order',
  gap: 'a listener learns when it has missed events',
  orderly: 'orderly joins and stops fail no call',
  loss: 'a stop rejects only if a fault made it abandon a hook or lose state',
  recovers: 'an overloaded key serves again after the cause has ended and its backlog was shed',
  apart: 'slow methods of one key fail no call of another',
  healed: 'after the last fault, each call succeeds',
} as const

export type Rule = keyof typeof rules

export type Check = RuleCheck<Rule>
