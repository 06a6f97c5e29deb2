/**
 * Faults that are mended here, and that an earlier release has. Their switches apply only to runs beside releases, in
 * this order and before those of `known-issues.ts`.
 */
import { mayFail } from './calls/plan.js'
import { defaultLimits, type Plan, type StartStep, type Step } from './plan.js'
import {
  commands,
  commandsIn,
  hasCommand,
  excuseInPastReleases,
  usesFeature,
  limits,
  peakProcessCount,
  limitRange,
  runningAfter,
  settle,
  steps,
  when,
  type PlanRewrite,
  type Switch,
} from './rewrite.js'
import {
  isAbsence,
  isBulky,
  isCrash,
  isEnd,
  isStart,
  isStop,
  noStopInHandlers,
  withDefaultStateLimit,
  settleBeforeSleep,
  limitStalls,
  wait,
} from './triggers.js'
import { isNested } from './values.js'

const dayMs = 86_400_000
const hasShared = usesFeature('maps', 'counters', 'beliefs')
const disableListenersInPastReleases = steps((step) =>
  step.op === 'start' && step.release !== undefined ? { ...step, listens: false } : step,
)
const removeRoutingKeys = commands((command) => {
  if (command.op !== 'call') return command
  const { key: _, ...rest } = command
  return rest
})

/** Bugs of the releases up to 1.8.0. */
export const discoveryBugs: Readonly<Record<string, Switch>> = {
  /** A joining peer reports the end of its partial copy as the end of the log, so others treat later events as new. */
  'concurrent-join-hears-old-events': 'concurrentJoin',
  /** With signed logs, a forgotten peer returns only on direct contact, which is rare unless it is a neighbor. */
  'signed-peers-return-slowly': when(
    (plan) => plan.world.signed === true && peakProcessCount(plan.steps) > 5,
    limits(({ forgetAfterMS }) => ({ forgetAfterMS: Math.max(forgetAfterMS, defaultLimits.forgetAfterMS) })),
  ),
}

/** Bugs of the releases up to 1.7.0. Both are in the receiver. */
export const silentGapBugs: Readonly<Record<string, Switch>> = {
  /** `joined()` resolves without the keys that their writer updated during the copy. */
  'joined-lacks-rewritten-keys': excuseInPastReleases('joinedHotKeys'),
  /** A member doesn't count lost events if their sender started, or was forgotten, while the member was away. */
  'member-misses-events-in-silence': excuseInPastReleases('eventCounted'),
}

/** Faults of the releases up to 1.5.0. */
export const bugsThroughV15: Readonly<Record<string, Switch>> = {
  /** A peer that receives nothing stays alive, or flaps. Cut links do the same to it, but excuse the round. */
  'deaf-peer-stays-alive': steps((step, _, plan) => {
    if (step.op !== 'deafen') return step
    const running = runningAt(step, plan)
    if (!running.some((each) => each.machine === step.machine && isPastRelease(each))) return step
    const changes = { datagrams: false, streams: false }
    const others = running.filter(({ machine }) => machine !== step.machine)
    return others.map(({ machine }): Step => ({ op: 'link', from: machine, to: step.machine, changes }))
  }),
  /** Datagrams need an MTU of up to 1,428. Other peers must pass them on within the small one. */
  'batch-stuck-at-small-mtu': steps((step, _, plan) => {
    if (step.op !== 'narrow') return step
    const released = runningAt(step, plan).filter(isPastRelease)
    return { ...step, spared: released.map(({ machine }) => machine) }
  }),
  /** A peer whose digest of all logs outgrows a datagram dials a missing seed without a pause. */
  'seed-dialled-without-pause': when(
    releaseMayLoseSeed,
    steps((step) => (step.op === 'visit' ? [] : step)),
  ),
}

/** Faults of the releases up to 1.2.0. */
export const bugsThroughV12: Readonly<Record<string, Switch>> = {
  /** A handler hangs with its slot and its source if the call ends while it waits for either. */
  'cancelled-download-leaks-slot': 'callFrees',
  /** A push that waits beyond its deadline, or until a stop, is dropped without a report. */
  'accepted-pushes-vanish': 'pushRuns',
  /** A call is lost if its worker or its caller blocks for some seconds. */
  'slow-handler-loses-its-result': 'callSurvives',
  /** Chunks that are lost with a connection leave a gap, and the stream goes on. */
  'stream-has-gap': 'streamWhole',
  /** A restarted seed does not wait for the members that dial it. It is complete and empty, and a deploy loses all. */
  'restarted-seed-is-empty': steps((step, _, plan) => {
    if (step.op !== 'start' || step.seeds === 'name') return step
    const later = plan.steps.slice(plan.steps.findIndex(({ op }) => op === 'settle'))
    if (!later.some((each) => (each.op === 'start' || each.op === 'cycle') && each.machine === step.machine))
      return step
    const diallers = plan.steps.flatMap((each) =>
      each.op === 'start' && each.seeds !== 'name' && each.seeds.includes(step.machine) ? each.machine : [],
    )
    return { ...step, seeds: [...new Set([...step.seeds, ...diallers])] }
  }),
  /** A program cannot tell a peer that has found no cluster from one that has copied it. */
  'founding-is-no-result': 'founding',
  /** A peer that its seeds reject is complete after five seconds. */
  'rejected-peer-is-complete': 'rejected',
  /** `joined()` resolves before any other peer knows the newcomer. */
  'donor-lacks-newcomer': 'donorKnows',
  /** `stop()` without a live peer drops the writes without a warning. */
  'lone-stop-is-silent': 'lastStop',
  /** A newcomer whose clock is behind hears earlier events that are not for newcomers. Seed 6067 of 1.2.0 found it. */
  'slow-clock-hears-old-event': when(
    hasCommand((command) => command.op === 'say' && !command.newcomers),
    steps((step) => (step.op === 'skew' ? [] : step)),
  ),
}

/** Faults of 1.0.0 and 1.1.0 alone. */
export const bugsThroughV11: Readonly<Record<string, Switch>> = {
  'long-log-stops': commands((command) =>
    'count' in command ? { ...command, count: Math.min(command.count, 50_000) } : command,
  ),
  'own-change-has-other-value': when(usesFeature('maps'), disableListenersInPastReleases),
  'expiry-goes-unreported': when(
    hasCommand((command) => 'ttlMs' in command),
    disableListenersInPastReleases,
  ),
  'refusal-hides-execution': commands((command) =>
    command.op === 'call' ? { ...command, idempotent: false } : command,
  ),
  'name-forms-islands': steps((step, _, plan) => {
    if (step.op !== 'start' || step.seeds !== 'name') return step
    const started = plan.steps.slice(0, plan.steps.indexOf(step)).filter((each) => each.op === 'start')
    return { ...step, seeds: started.slice(-3).map(({ machine }) => machine) }
  }),
  /** A deeply nested value is accepted, and no peer can read it. */
  'deep-value-lost': commands((command) =>
    'shape' in command && isNested(command) ? { ...command, size: Math.min(command.size, 30) } : command,
  ),
  /** An entry above a receiver's limit blocks all later ones of its writer. */
  'lower-limit-blocks-log': limits((_, plan) => ({
    maxKeyBytes: limitRange(plan, 'maxKeyBytes')[0],
    maxValueBytes: limitRange(plan, 'maxValueBytes')[0],
    maxStateBytes: limitRange(plan, 'maxStateBytes')[0],
  })),
  /** At `maxStateBytes`, the dispatcher throws from a timer. */
  'full-state-crashes-worker': when(usesFeature('calls'), withDefaultStateLimit),
  /** Tombstones keep the room of their keys for a minute. */
  'deleting-makes-no-room': when(
    hasCommand(({ op }) => op === 'delete' || op === 'untrack'),
    withDefaultStateLimit,
  ),
  /** `stop()` drops what waits to be sent, and the leave with it. */
  'stop-drops-last-writes': when(
    hasCommand(isBulky),
    noStopInHandlers,
    steps((step, round) => {
      if (!isStop(step) || !commandsIn(round).some(isBulky)) return step
      return step.op === 'end' ? { ...step, how: 'kill' } : [settle, step]
    }),
  ),
  /** An orderly stop is reported as failed: after a burst, or if other peers stop at the same time. */
  'stop-seems-failed': 'leave',
  /** After a restart on the same address, `joined()` can take many seconds, or never resolve. */
  'joined-slow-after-restart': 'joinTime',
  /** Right after a second `start()`, writes throw `ERR_STOPPED`. */
  'write-after-restart-refused': steps((step) => (step.op === 'cycle' ? [step, wait(1)] : step)),
  /** What a peer writes right after `start()` is reported with an empty `by` or `peer`. */
  'own-name-empty-at-start': when(
    usesFeature('presence', 'maps'),
    steps((step, round) => {
      const isStarting = round.findLast(({ op }) => op === 'start' || op === 'wait')?.op === 'start'
      return step.op === 'run' && isStarting ? [wait(1), step] : step
    }),
  ),
  /** Peers that crash together are noticed late. */
  'neighbours-noticed-late': steps((step, round) =>
    isCrash(step) && round.some(isEnd) && !round.some(isAbsence) ? [wait(5_000), step] : step,
  ),
  /** A peer that slept for over a minute lists one that crashed meanwhile for as long again. */
  'sleeper-keeps-dead-peer': when(
    (plan) => plan.steps.some(isCrash),
    limitStalls(() => 30_000),
  ),
  /** A peer that slept passes on the keys and events of one that the others have forgotten. */
  'sleeper-passes-on-old-keys': when(
    (plan) => usesFeature('keys', 'beliefs', 'events')(plan) && plan.steps.some(isEnd),
    limitStalls((plan) => Math.min(limitRange(plan, 'forgetAfterMS')[0], 30_000) / 2),
  ),
  /** A receiver that has forgotten a sender hears its lasting events again. */
  'event-twice-after-forget': commands((command, plan) => {
    const [forgetMs] = limitRange(plan, 'forgetAfterMS')
    return command.op === 'say' ? { ...command, durationMS: Math.min(command.durationMS, forgetMs) } : command
  }),
  /** So does one that stops and starts. */
  'event-twice-after-restart': when(
    usesFeature('events'),
    steps((step) => (step.op === 'cycle' ? [] : step)),
  ),
  /** The deletion of a believed key holds for a day only. */
  'believed-key-returns': when(usesFeature('beliefs'), settleBeforeSleep),
  /** Calls to a peer fail for good if its incarnation has risen by 25 to 49 days. */
  'calls-after-25-days': when(
    usesFeature('calls'),
    steps((step) => (step.op === 'suspend' || step.op === 'skew' ? { ...step, ms: step.ms % dayMs } : step)),
  ),
  /** Five failures in a row move the keys of a worker. */
  'key-moves-after-errors': when(
    hasCommand((command) => command.op === 'call' && mayFail(command)),
    removeRoutingKeys,
  ),
  /** A call overtakes an earlier one of its key. */
  'key-order-lost': 'callOrder',
  /** A full queue moves a key too. */
  'key-moves-when-busy': when(({ world: { calls } }) => calls.concurrency + calls.queue < 1_000, removeRoutingKeys),
  /** Entries of peers that are gone count against the survivor's limit. */
  'takeover-fills-survivor': when(hasShared, withDefaultStateLimit),
  /** Each peer adds the shares in another order. */
  'counter-peers-disagree': commands((command) =>
    command.op === 'add' ? { ...command, amount: Math.ceil(command.amount) } : command,
  ),
  /** After `stop()`, maps and counters have the own writes alone. */
  'shared-shrinks-at-stop': 'afterStop',
  /** `change` does not report what went while the peer was stopped. */
  'change-missed-while-stopped': when(
    (plan) => usesFeature('maps')(plan) && plan.steps.some(({ op }) => op === 'cycle'),
    steps((step) => (step.op === 'start' ? { ...step, listens: false } : step)),
  ),
  /** The deletion of a key that has not arrived yet writes nothing. */
  'later-delete-loses': commands((command) => (command.op === 'delete' ? { ...command, ifPresent: true } : command)),
  /** The log of a peer that has left brings a key back when the deletion ends. */
  'deleted-key-returns-after-deploy': when(
    (plan) => usesFeature('maps')(plan) && plan.steps.some(isEnd),
    limits(({ forgetAfterMS }, { world }) => ({ forgetAfterMS: Math.min(forgetAfterMS, world.deletionMS / 2) })),
  ),
  /** A value with a renewed lifetime expires without a deletion, so a peer that was away brings an old one back. */
  'renewed-lifetime-revives-old-value': when((plan) => plan.steps.some(isAbsence), withMinMapTTL(30 * dayMs)),
  /** A value that expires on its way leaves the former one readable for seconds. */
  'old-value-lingers': when(
    (plan) => plan.world.pace === 'wan' || plan.steps.some(({ op }) => op === 'stall'),
    withMinMapTTL(3_000),
  ),
  /** If a deletion ends while it is on its way, the peers disagree for good. */
  'maps-disagree-after-sleep': when(usesFeature('maps'), settleBeforeSleep),
  /** Entries are lost if peers are replaced faster than they take them over. */
  'restart-loses-entries': when(
    hasShared,
    dropSharedDataIfManyExits,
    when(
      hasShared,
      noStopInHandlers,
      when(hasCommand(isBulky), withRealTakeover),
      steps((step, round) =>
        isEnd(step) ? [...(round.some(isMembershipChange) ? [settle] : []), step, settle] : step,
      ),
    ),
  ),
  /** The entries of a killed writer wait for a quarter of `forgetAfterMS`, and that begins anew in each newcomer. */
  'replacements-lose-killed-writer': when(
    (plan) => hasShared(plan) && plan.steps.some(isCrash) && plan.world.pace !== 'slow',
    limits(({ forgetAfterMS }) => ({ forgetAfterMS: Math.min(forgetAfterMS, 30_000) })),
  ),
  /** `joined()` resolves with a part if the seed is still joining. This follows all that add a `settle`. */
  'joined-through-newcomer': steps((step, round) =>
    step.op === 'start' && round[0]?.op === 'settle' && round.some(isStart) ? [{ op: 'ready' }, step] : step,
  ),
}

function isPastRelease({ release }: StartStep): boolean {
  return release !== undefined
}

function runningAt(step: Step, plan: Plan): StartStep[] {
  return runningAfter(plan.steps.slice(0, plan.steps.indexOf(step)))
}

/** Whether a peer of an earlier release may lack a seed at some time after the visitors. */
function releaseMayLoseSeed(plan: Plan): boolean {
  const visit = plan.steps.findIndex(({ op }) => op === 'visit')
  if (visit < 0) return false
  const later = plan.steps.slice(visit).filter((step) => step.op === 'start')
  const released = [...runningAfter(plan.steps.slice(0, visit)), ...later].filter(isPastRelease)
  const staying = hasCommand(({ op }) => op === 'stop')(plan)
    ? []
    : runningAfter(plan.steps).map(({ machine }) => machine)
  return released.some(({ seeds }) => seeds !== 'name' && seeds.some((seed) => !staying.includes(seed)))
}

/** Settling takes CPU time, so a plan with many ends runs without shared data instead. */
function dropSharedDataIfManyExits(plan: Plan): Plan {
  const ends = plan.steps.filter(isEnd).length
  if (ends * (plan.steps.filter(isStart).length - ends) <= 60) return plan
  const features = plan.world.features.filter((name) => !/maps|counters|beliefs/.test(name))
  return { ...plan, world: { ...plan.world, features } }
}

/** No view shows a takeover, so it must be over by the time that the cluster counts as settled. */
function withRealTakeover(plan: Plan): Plan {
  const { maxLegacyCopies: _, ...thresholds } = plan.world.thresholds
  return { ...plan, world: { ...plan.world, thresholds } }
}

function withMinMapTTL(ms: number): PlanRewrite {
  return commands((command) => {
    const isShort = command.op === 'set' && command.space === 'maps' && (command.ttlMs ?? ms) < ms
    return isShort ? { ...command, ttlMs: ms } : command
  })
}

function isMembershipChange(step: Step): boolean {
  return isStart(step) || isEnd(step)
}
