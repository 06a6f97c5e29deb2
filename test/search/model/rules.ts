import { callRules } from '../calls/rules.js'
import { writerIdRules } from '../id-ledger.js'

/** The guarantees that the model checks, as documented in docs/guarantees.md and the pages that it links to. */
export const rules = {
  crash: 'the library does not end the process, and emits no error of its own',
  hang: 'joined() and stop() resolve, and drain follows a write that returned false',
  errors: 'the error of a handler is emitted once',
  intact: 'a reader gets only what a writer wrote, and it stays as it is',
  rejection: 'peers of one cluster do not reject each other',
  omission: 'a peer that leaves out an entry reports it, and so does the writer',
  refusal: 'a write is refused only at a limit',
  members: 'the peers of a settled cluster know exactly who is alive',
  falseDeath: 'a running peer is not declared dead without a fault',
  leave: 'an orderly stop is reported as one',
  detection: 'a crash is noticed within milliseconds, and silence within seconds',
  deafPeer: 'a peer that receives nothing is dropped, once',
  healthyMembers: 'healthy peers keep each other while one fault lasts',
  healthyWrites: "healthy peers get each other's writes and events while one fault lasts",
  dialRate: 'a peer pauses before it dials a failed address again',
  catchUp: 'on narrow links, copies are current soon after the links could have carried what was missing',
  joinTime: 'joined() resolves soon once nothing prevents it, even after a rejection',
  joinedComplete: 'joined() resolves only when the peer is complete',
  joinDenied: 'joined() rejects with ERR_DENIED if, and only if, the seeds reject the peer',
  joinTimeout: 'joined() rejects with ERR_TIMEOUT after its timeout, or after 90 s without data',
  discovery: 'a peer never founds a cluster while its discovery is failing',
  overloadedJoin: 'a join finishes while a writer outpaces the link',
  keysRefresh: 'every key is refreshed while a writer outpaces the link',
  founding: 'a peer founds a cluster only if it finds none, soon if it has no seeds, and says so',
  patience: 'a failed dial or look-up is not taken for an empty cluster before five seconds',
  rejected: 'a peer that its seeds reject is not complete',
  donorKnows: 'after joined() the donor knows the newcomer, unless it has died',
  lastStop: 'the last peer stops quickly, and warns if its writes reached no peer',
  joinedKeys: 'joined() means that a peer holds the keys of the cluster',
  joinedHotKeys: 'a complete join includes the keys that their writer keeps updating',
  joinedShared: 'joined() means that a peer holds the shared data of the cluster',
  ownKeys: 'a peer reads its own writes, also after stop()',
  keyOrder: 'changes of one peer arrive in order',
  keyReturns: 'a deleted or expired key never reappears',
  keysAgree: 'the peers of a settled cluster hold the same keys',
  lastKeys: 'what a peer wrote before stop() reaches the live peers',
  handlers: 'handlers report what can be read',
  eventOnce: 'a peer hears an event at most once',
  eventOrder: 'events of one sender arrive in order',
  eventArrives: 'an event reaches all peers that can be reached while it lasts, or the gap is reported',
  eventCounted: 'a joined peer hears every later event of a running sender, or counts it as missed',
  olderSender: 'a joined peer also counts the events that it missed before it first met an older sender',
  eventEnds: 'an event is not heard after its time, nor by newcomers if it is not for them',
  concurrentJoin: 'a peer that joins alongside another one hears no earlier event that is not for newcomers',
  ...callRules,
  sharedAgrees: 'the peers of a settled cluster hold the same shared data',
  sharedSurvives: 'shared data survives its writers',
  ...writerIdRules,
  lastWrite: 'the last write wins, deletions included',
  defaultSets: 'setDefault sets a key if, and only if, it has no value on that peer',
  defaultLoses: 'a default loses against writes that its peer did not know, and against earlier defaults',
  sharedReturns: 'a deleted, replaced or expired entry does not return',
  afterStop: 'after stop() shared data reads as it last was',
  presence: 'presence lists the entries of the live peers, and join and leave alternate',
} as const

export type Rule = keyof typeof rules

/** A violation of a rule. */
export interface Finding {
  readonly rule: Rule
  readonly at: number
  readonly message: string
}

export interface RuleChecker {
  /** Counts one check of a rule, and records a violation if `holds` is false. */
  (rule: Rule, holds: boolean, message: () => string): void
  /** Records that a check of the rule was skipped, because its guarantee doesn't apply in the current situation. */
  excuse(rule: Rule): void
}
