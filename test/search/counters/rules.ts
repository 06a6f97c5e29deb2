/** The guarantees of `counter.delete()` that the search checks. */
export const rules = {
  realIncrements: 'a counter is always a sum of real increments, each counted at most once',
  staysDeleted: 'an increment that a deletion saw never returns',
  keepsUnseen: 'an increment that no deletion saw is never lost',
  agrees: 'all peers end up with the same total',
  errors: 'a program gets only the documented errors',
} as const

export type Rule = keyof typeof rules
