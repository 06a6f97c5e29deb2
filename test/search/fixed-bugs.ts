/**
 * Bugs that are fixed in the current sources, but that an earlier release still has. Each has a switch, which either
 * removes the bug's trigger from a plan or disables the rule that it violates. These switches only apply to runs that
 * include earlier releases. They are applied in this order, and before those in `known-issues.ts`.
 */
import { mayFail } from './calls/plan.js'
import { defaultLimits, type Plan, type StartStep, type Step } from './plan.js'
import {
  commands,
  commandsIn,
  hasCommand,
  skipRuleInPastReleases,
  usesFeature,
  limits,
  peakProcessCount,
  limitRange,
  runningAfter,
  settle,
  steps,
  when,
  type PlanRewrite,
  type BugSwitch,
} from './rewrite.js'
import {
  isPartitionOrLongStall,
  isLargeWrite,
  isCrash,
  isExit,
  isStart,
  isStop,
  noStopInHandlers,
  withDefaultStateLimit,
  settleBeforeSuspend,
  limitStalls,
  wait,
} from './triggers.js'
import { isNested } from './values.js'

const dayMs = 86_400_000
const usesSharedData = usesFeature('maps', 'counters', 'beliefs')
const disableListenersInPastReleases = steps((step) =>
  step.op === 'start' && step.release !== undefined ? { ...step, listens: false } : step,
)
const removeRoutingKeys = commands((command) => {
  if (command.op !== 'call') return command
  const { key: _, ...rest } = command
  return rest
})

/** Bugs in releases up to 1.8.0. */
export const bugsUpTo1_8: Readonly<Record<string, BugSwitch>> = {
  /**
   * A joining peer advertised the end of its partial copy of a log as the end of that log. Other peers then mistook the
   * old events after that point for new ones.
   */
  'concurrent-join-hears-old-events': 'concurrentJoin',
  /**
   * With signed logs, a forgotten peer could only rejoin by contacting another peer directly. That rarely happened
   * unless the two peers were neighbors.
   */
  'signed-peers-return-slowly': when(
    (plan) => plan.world.signed === true && peakProcessCount(plan.steps) > 5,
    limits(({ forgetAfterMS }) => ({ forgetAfterMS: Math.max(forgetAfterMS, defaultLimits.forgetAfterMS) })),
  ),
}

/** Bugs in releases up to 1.7.0. Both were in the receiving peer. */
export const bugsUpTo1_7: Readonly<Record<string, BugSwitch>> = {
  /** `joined()` resolved with some keys missing if their writer updated them during the initial sync. */
  'joined-lacks-rewritten-keys': skipRuleInPastReleases('joinedHotKeys'),
  /**
   * A peer didn't report lost events as missed if their sender started or was forgotten while the peer was unreachable.
   */
  'member-misses-events-in-silence': skipRuleInPastReleases('eventCounted'),
}

/** Bugs in releases up to 1.5.0. */
export const bugsUpTo1_5: Readonly<Record<string, BugSwitch>> = {
  /**
   * A peer whose inbound traffic was blocked was still considered alive, or flapped between alive and dead. The
   * workaround cuts each of its inbound links instead, which has the same effect on the peer but isn't subject to the
   * check.
   */
  'deaf-peer-stays-alive': steps((step, _, plan) => {
    if (step.op !== 'deafen') return step
    const running = getPeersRunningAt(step, plan)
    if (!running.some((each) => each.machine === step.machine && isPastRelease(each))) return step
    const changes = { datagrams: false, streams: false }
    const others = running.filter(({ machine }) => machine !== step.machine)
    return others.map(({ machine }): Step => ({ op: 'link', from: machine, to: step.machine, changes }))
  }),
  /**
   * Releases up to 1.5.0 needed an MTU of up to 1,428 bytes, so the workaround exempts their machines from the reduced
   * MTU. Other peers must still relay those machines' data within the reduced MTU.
   */
  'batch-stuck-at-small-mtu': steps((step, _, plan) => {
    if (step.op !== 'narrow') return step
    const released = getPeersRunningAt(step, plan).filter(isPastRelease)
    return { ...step, spared: released.map(({ machine }) => machine) }
  }),
  /** If a peer's digest of all logs didn't fit in a datagram, the peer retried a missing seed without any delay. */
  'seed-dialled-without-pause': when(
    pastReleaseMayLoseSeed,
    steps((step) => (step.op === 'visit' ? [] : step)),
  ),
}

/** Bugs in releases up to 1.2.0. */
export const bugsUpTo1_2: Readonly<Record<string, BugSwitch>> = {
  /**
   * If a call ended while its handler was waiting for a slot or for the source of its stream, the handler hung. Neither
   * the slot nor the source was ever released.
   */
  'cancelled-download-leaks-slot': 'callFrees',
  /** A push that was still queued at its deadline or at shutdown was dropped without being reported. */
  'accepted-pushes-vanish': 'pushRuns',
  /** A call was lost if its worker or its caller blocked for several seconds. */
  'slow-handler-loses-its-result': 'callSurvives',
  /** If chunks were lost when a connection dropped, the stream continued with a gap. */
  'stream-has-gap': 'streamWhole',
  /**
   * A restarted seed didn't wait for members to connect to it. It considered itself fully synced even though it had no
   * data, so a deploy lost all data.
   */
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
  /** An application couldn't tell whether its peer had founded a cluster or joined an existing one. */
  'founding-is-no-result': 'founding',
  /** A peer that was rejected by its seeds considered itself fully synced after five seconds. */
  'rejected-peer-is-complete': 'rejected',
  /** `joined()` resolved before any other peer knew about the joining peer. */
  'donor-lacks-newcomer': 'donorKnows',
  /** If no other peer was alive, `stop()` dropped the peer's writes without a warning. */
  'lone-stop-is-silent': 'lastStop',
  /**
   * A joining peer whose clock was behind received earlier events that had `newcomers: false`. Random seed 6067
   * reproduces this on 1.2.0.
   */
  'slow-clock-hears-old-event': when(
    hasCommand((command) => command.op === 'say' && !command.newcomers),
    steps((step) => (step.op === 'skew' ? [] : step)),
  ),
}

/** Bugs that only 1.0.0 and 1.1.0 have. */
export const bugsUpTo1_1: Readonly<Record<string, BugSwitch>> = {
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
  /** A deeply nested value was accepted, but no peer could read it. */
  'deep-value-lost': commands((command) =>
    'shape' in command && isNested(command) ? { ...command, size: Math.min(command.size, 30) } : command,
  ),
  /** An entry that exceeded one of a receiver's size limits blocked all later entries from the same writer. */
  'lower-limit-blocks-log': limits((_, plan) => ({
    maxKeyBytes: limitRange(plan, 'maxKeyBytes')[0],
    maxValueBytes: limitRange(plan, 'maxValueBytes')[0],
    maxStateBytes: limitRange(plan, 'maxStateBytes')[0],
  })),
  /** When a peer reached `maxStateBytes`, its dispatcher threw from a timer. */
  'full-state-crashes-worker': when(usesFeature('calls'), withDefaultStateLimit),
  /** A deleted key kept counting toward `maxStateBytes` for a minute, because of its tombstone. */
  'deleting-makes-no-room': when(
    hasCommand(({ op }) => op === 'delete' || op === 'untrack'),
    withDefaultStateLimit,
  ),
  /** `stop()` dropped any data that was waiting to be sent, including the leave message. */
  'stop-drops-last-writes': when(
    hasCommand(isLargeWrite),
    noStopInHandlers,
    steps((step, round) => {
      if (!isStop(step) || !commandsIn(round).some(isLargeWrite)) return step
      return step.op === 'end' ? { ...step, how: 'kill' } : [settle, step]
    }),
  ),
  /**
   * A graceful shutdown was reported as a failure if it followed a burst of writes, or if other peers stopped at the
   * same time.
   */
  'stop-seems-failed': 'leave',
  /** After a restart on the same address, `joined()` could take many seconds, or never resolve. */
  'joined-slow-after-restart': 'joinTime',
  /** Right after a second `start()`, writes threw `ERR_STOPPED`. */
  'write-after-restart-refused': steps((step) => (step.op === 'cycle' ? [step, wait(1)] : step)),
  /** Data that a peer wrote right after `start()` was reported with an empty `by` or `peer` field. */
  'own-name-empty-at-start': when(
    usesFeature('presence', 'maps'),
    steps((step, round) => {
      const isStarting = round.findLast(({ op }) => op === 'start' || op === 'wait')?.op === 'start'
      return step.op === 'run' && isStarting ? [wait(1), step] : step
    }),
  ),
  /** Peers that crashed at the same time were detected late. */
  'neighbours-noticed-late': steps((step, round) =>
    isCrash(step) && round.some(isExit) && !round.some(isPartitionOrLongStall) ? [wait(5_000), step] : step,
  ),
  /**
   * If a peer stalled for over a minute, it then took just as long again to detect a crash that had happened during the
   * stall.
   */
  'sleeper-keeps-dead-peer': when(
    (plan) => plan.steps.some(isCrash),
    limitStalls(() => 30_000),
  ),
  /** After a stall, a peer relayed the keys and events of a departed peer that the others had already forgotten. */
  'sleeper-passes-on-old-keys': when(
    (plan) => usesFeature('keys', 'beliefs', 'events')(plan) && plan.steps.some(isExit),
    limitStalls((plan) => Math.min(limitRange(plan, 'forgetAfterMS')[0], 30_000) / 2),
  ),
  /** A peer that had forgotten a sender received that sender's unexpired events a second time. */
  'event-twice-after-forget': commands((command, plan) => {
    const [forgetMs] = limitRange(plan, 'forgetAfterMS')
    return command.op === 'say' ? { ...command, durationMS: Math.min(command.durationMS, forgetMs) } : command
  }),
  /** A peer that was stopped and restarted received unexpired events a second time. */
  'event-twice-after-restart': when(
    usesFeature('events'),
    steps((step) => (step.op === 'cycle' ? [] : step)),
  ),
  /** The deletion of a `believe` key only lasted for a day. */
  'believed-key-returns': when(usesFeature('beliefs'), settleBeforeSuspend),
  /**
   * Calls to a peer failed permanently if its incarnation number, which is a timestamp, had advanced by 25 to 49 days.
   */
  'calls-after-25-days': when(
    usesFeature('calls'),
    steps((step) => (step.op === 'suspend' || step.op === 'skew' ? { ...step, ms: step.ms % dayMs } : step)),
  ),
  /** Five consecutive failed calls moved a worker's routing keys to another worker. */
  'key-moves-after-errors': when(
    hasCommand((command) => command.op === 'call' && mayFail(command)),
    removeRoutingKeys,
  ),
  /** A call could overtake an earlier call with the same routing key. */
  'key-order-lost': 'callOrder',
  /** A routing key moved to another worker when its worker's queue was full. */
  'key-moves-when-busy': when(({ world: { calls } }) => calls.concurrency + calls.queue < 1_000, removeRoutingKeys),
  /** Shared entries that a peer took over from departed peers counted toward its own `maxStateBytes`. */
  'takeover-fills-survivor': when(usesSharedData, withDefaultStateLimit),
  /** Each peer summed a counter's shares in a different order, so fractional totals differed between peers. */
  'counter-peers-disagree': commands((command) =>
    command.op === 'add' ? { ...command, amount: Math.ceil(command.amount) } : command,
  ),
  /** After `stop()`, maps and counters contained only the peer's own writes. */
  'shared-shrinks-at-stop': 'afterStop',
  /** A map's `change` event didn't report keys that were removed while the peer was stopped. */
  'change-missed-while-stopped': when(
    (plan) => usesFeature('maps')(plan) && plan.steps.some(({ op }) => op === 'cycle'),
    steps((step) => (step.op === 'start' ? { ...step, listens: false } : step)),
  ),
  /** Deleting a key that the peer hadn't received yet had no effect. */
  'later-delete-loses': commands((command) => (command.op === 'delete' ? { ...command, ifPresent: true } : command)),
  /** A departed peer's log restored a deleted key once the key's tombstone expired. */
  'deleted-key-returns-after-deploy': when(
    (plan) => usesFeature('maps')(plan) && plan.steps.some(isExit),
    limits(({ forgetAfterMS }, { world }) => ({ forgetAfterMS: Math.min(forgetAfterMS, world.deletionMS / 2) })),
  ),
  /**
   * A value with a renewed TTL expired without leaving a tombstone, so a peer that had been away could restore an old
   * value.
   */
  'renewed-lifetime-revives-old-value': when(
    (plan) => plan.steps.some(isPartitionOrLongStall),
    withMinMapTTL(30 * dayMs),
  ),
  /** If a value expired in transit, the previous value stayed readable for several seconds. */
  'old-value-lingers': when(
    (plan) => plan.world.pace === 'wan' || plan.steps.some(({ op }) => op === 'stall'),
    withMinMapTTL(3_000),
  ),
  /** If a tombstone expired in transit, the peers disagreed permanently. */
  'maps-disagree-after-sleep': when(usesFeature('maps'), settleBeforeSuspend),
  /** Shared entries were lost if peers were replaced faster than the remaining peers could take those entries over. */
  'restart-loses-entries': when(
    usesSharedData,
    dropSharedDataIfManyExits,
    when(
      usesSharedData,
      noStopInHandlers,
      when(hasCommand(isLargeWrite), withDefaultMaxLegacyCopies),
      steps((step, round) =>
        isExit(step) ? [...(round.some(isMembershipChange) ? [settle] : []), step, settle] : step,
      ),
    ),
  ),
  /**
   * Other peers waited for a quarter of `forgetAfterMS` before they took over a killed writer's entries, and that delay
   * restarted on each joining peer.
   */
  'replacements-lose-killed-writer': when(
    (plan) => usesSharedData(plan) && plan.steps.some(isCrash) && plan.world.pace !== 'slow',
    limits(({ forgetAfterMS }) => ({ forgetAfterMS: Math.min(forgetAfterMS, 30_000) })),
  ),
  /**
   * `joined()` resolved with partial data if the seed was still joining. This entry must come after all the entries
   * that add a `settle` step.
   */
  'joined-through-newcomer': steps((step, round) =>
    step.op === 'start' && round[0]?.op === 'settle' && round.some(isStart) ? [{ op: 'ready' }, step] : step,
  ),
}

function isPastRelease({ release }: StartStep): boolean {
  return release !== undefined
}

function getPeersRunningAt(step: Step, plan: Plan): StartStep[] {
  return runningAfter(plan.steps.slice(0, plan.steps.indexOf(step)))
}

/**
 * Whether a peer on an earlier release might lose one of its seed peers after the `visit` step, which adds many
 * short-lived peers.
 */
function pastReleaseMayLoseSeed(plan: Plan): boolean {
  const visit = plan.steps.findIndex(({ op }) => op === 'visit')
  if (visit < 0) return false
  const later = plan.steps.slice(visit).filter((step) => step.op === 'start')
  const released = [...runningAfter(plan.steps.slice(0, visit)), ...later].filter(isPastRelease)
  const staying = hasCommand(({ op }) => op === 'stop')(plan)
    ? []
    : runningAfter(plan.steps).map(({ machine }) => machine)
  return released.some(({ seeds }) => seeds !== 'name' && seeds.some((seed) => !staying.includes(seed)))
}

/**
 * Removes maps, counters and `believe` from a plan in which many processes exit, because a `settle` step after every
 * exit would take too much CPU time.
 */
function dropSharedDataIfManyExits(plan: Plan): Plan {
  const ends = plan.steps.filter(isExit).length
  if (ends * (plan.steps.filter(isStart).length - ends) <= 60) return plan
  const features = plan.world.features.filter((name) => !/maps|counters|beliefs/.test(name))
  return { ...plan, world: { ...plan.world, features } }
}

/**
 * Restores the default `maxLegacyCopies` threshold, so that peers take over a departed peer's shared entries quickly.
 * The test can't tell when a takeover is in progress, so the takeover must finish before the `settle` step does.
 */
function withDefaultMaxLegacyCopies(plan: Plan): Plan {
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
  return isStart(step) || isExit(step)
}
