/** The guarantees for calls, as documented in docs/work.md. */
export const callRules = {
  callOnce: 'a call is begun at most once, and not at all if its error says so',
  callEnds: 'a call has its outcome by its deadline, or when its signal aborts',
  callSucceeds: 'a call in a settled cluster succeeds',
  callKey: 'calls with one key go to one worker while the membership stays the same',
  callOrder: 'calls of one caller with one key begin in order while the membership stays the same',
  callSurvives: 'a call that has begun is not lost while both processes run and can connect',
  callFrees: 'at rest no slot, pending call, open source or held byte is left',
  pushRuns: 'an accepted push runs, unless its own timeout or a stop drops it, which is counted',
  streamWhole: 'a stream gives its values in order and without a gap, and all of them unless it fails',
} as const
