import type { RuleCheck } from '../findings.js'

/** The guarantees that the search checks, as documented in the guides on jobs, schedules and locks. */
export const rules = {
  errors: 'a program gets only the documented errors',
  stored: 'each stored job gets an outcome',
  outcome: 'an outcome tells what happened, and only that of a dead letter changes',
  cancel: 'a job whose cancel() returned true has the outcome ERR_ABORTED, and is not begun again',
  repeat: 'a job is begun again only after an error or the end of its worker, and never runs twice at a time',
  attempts: 'a job is begun at most `attempts` times, and one that was not begun costs no attempt',
  quarantine: 'jobs that have lost their worker twice begin one at a time in each process, or a minute apart',
  bystander: 'if one job kills its workers, no other job with five attempts becomes a dead letter for that',
  early: 'a job is not begun before its time',
  after: 'a job is begun only after its predecessors have succeeded',
  dedupe: 'one job of an id waits at a time, and its run begins after each enqueue that returned its token',
  replace: 'a waiting job has the input of the last enqueue with replace, or else of the first one',
  successor: 'jobs of an id run one after the other',
  pause: 'no job of a paused name is begun',
  limit: 'no more jobs of a name begin than its limit allows',
  concurrency: 'no more jobs of a name or of a group run at a time than the concurrency limits allow',
  index: 'the group index has an entry for each ready or held job with a group, and no other',
  refuses: 'no job is begun after the stop() of its dispatcher, or after the drain of its peer',
  grace: 'a stop aborts a job at the earliest end of the named graces, and not before',
  times: 'a schedule gives a job for each of its times, and goes on after faults',
  missed: 'a time at which no peer ran gets a job only as the option `missed` says',
  overlap: 'with overlap: skip, jobs of a schedule do not run at the same time',
  lock: 'a lock has one holder at a time, with a rising token',
  leader: 'without faults there is a leader',
} as const

export type Rule = keyof typeof rules

export type Check = RuleCheck<Rule>
