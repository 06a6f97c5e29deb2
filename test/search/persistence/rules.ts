import { writerIdRules } from '../id-ledger.js'

/** The guarantees of the `persistShared` option that the search checks. */
export const rules = {
  survives: 'a write confirmed by flushShared() or stop() is never lost',
  countsOnce: 'a counter never exceeds what was added to it',
  ...writerIdRules,
  staysDeleted: 'a deleted key stays deleted within deletionMS',
  expires: 'a restart does not extend a TTL',
  intact: 'a key only holds values that were written to it',
  joinedComplete: 'joined() resolves only when the peer is complete',
  finishes: 'ready(), flushShared() and stop() settle, and a stopped peer has no timers',
  errors: 'a program gets only the documented errors',
} as const

export type Rule = keyof typeof rules
