/** The promises about calls. Their source is docs/work.md. */
export const callRules = {
  callOnce: 'a call is begun at most once, and not at all if its error says so',
  callEnds: 'a call has its outcome by its deadline',
  callSucceeds: 'a call in a settled cluster succeeds',
  callKey: 'calls with one key go to one worker while the membership stays the same',
  callOrder: 'calls of one caller with one key begin in order while the membership stays the same',
} as const
