/**
 * Bugs that are fixed in the current sources, but that an earlier release still has. Their switches apply only to
 * mixed-release runs, before those in `known-issues.ts`.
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
export const discoveryBugs: Readonly<Record<string, Switch>> = {
  /** A joining peer reports the end of its partial copy as the end of the log, so others treat later events as new. */
  'concurrent-join-hears-old-events': 'concurrentJoin',
  /** With signed logs, a forgotten peer only rejoins on direct contact, which is rare unless it is a neighbor. */
  'signed-peers-return-slowly': when(
    (plan) => plan.world.signed === true && peakProcessCount(plan.steps) > 5,
    limits(({ forgetAfterMS }) => ({ forgetAfterMS: Math.max(forgetAfterMS, defaultLimits.forgetAfterMS) })),
  ),
}

/** Bugs in releases up to 1.7.0. Both are in the receiver. */
export const silentGapBugs: Readonly<Record<string, Switch>> = {
  /** `joined()` resolves without the keys that their writer updated during the copy. */
  'joined-lacks-rewritten-keys': excuseInPastReleases('joinedHotKeys'),
  /** A member doesn't count lost events if their sender started, or was forgotten, while the member was away. */
  'member-misses-events-in-silence': excuseInPastReleases('eventCounted'),
}

/** Bugs in releases up to 1.5.0. */
export const bugsThroughV15: Readonly<Record<string, Switch>> = {
  /**
   * A peer that can't receive stays alive, or flaps. The switch cuts its links instead, which has the same effect but
   * excuses the round.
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
   * These releases need an MTU of up to 1,428, so they are exempted. Other peers must still relay their data within the
   * small MTU.
   */
  'batch-stuck-at-small-mtu': steps((step, _, plan) => {
    if (step.op !== 'narrow') return step
    const released = getPeersRunningAt(step, plan).filter(isPastRelease)
    return { ...step, spared: released.map(({ machine }) => machine) }
  }),
  /** If a peer's digest of all logs doesn't fit in a datagram, it retries a missing seed without any delay. */
  'seed-dialled-without-pause': when(
    releaseMayLoseSeed,
    steps((step) => (step.op === 'visit' ? [] : step)),
  ),
}

/** Bugs in releases up to 1.2.0. */
export const bugsThroughV12: Readonly<Record<string, Switch>> = {
  /** If a call ends while its handler is waiting for a slot or for its source, the handler hangs and leaks both. */
  'cancelled-download-leaks-slot': 'callFrees',
  /** A push that is still queued at its deadline or at shutdown is dropped without being reported. */
  'accepted-pushes-vanish': 'pushRuns',
  /** A call is lost if its worker or its caller blocks for several seconds. */
  'slow-handler-loses-its-result': 'callSurvives',
  /** If chunks are lost when a connection drops, the stream continues with a gap. */
  'stream-has-gap': 'streamWhole',
  /**
   * A restarted seed doesn't wait for members to connect to it. It is complete but empty, so a deploy loses all data.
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
  /** A program can't distinguish a peer that founded a cluster from one that joined an existing cluster. */
  'founding-is-no-result': 'founding',
  /** A peer that is rejected by its seeds considers itself complete after five seconds. */
  'rejected-peer-is-complete': 'rejected',
  /** `joined()` resolves before any other peer knows about the joining peer. */
  'donor-lacks-newcomer': 'donorKnows',
  /** If there is no live peer, `stop()` drops the writes without a warning. */
  'lone-stop-is-silent': 'lastStop',
  /**
   * A joining peer whose clock is behind receives earlier events that have `newcomers: false`. Seed 6067 finds this on
   * 1.2.0.
   */
  'slow-clock-hears-old-event': when(
    hasCommand((command) => command.op === 'say' && !command.newcomers),
    steps((step) => (step.op === 'skew' ? [] : step)),
  ),
}

/** Bugs that only 1.0.0 and 1.1.0 have. */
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
  /** A deeply nested value is accepted, but no peer can read it. */
  'deep-value-lost': commands((command) =>
    'shape' in command && isNested(command) ? { ...command, size: Math.min(command.size, 30) } : command,
  ),
  /** An entry that exceeds a receiver's limit blocks all later entries from the same writer. */
  'lower-limit-blocks-log': limits((_, plan) => ({
    maxKeyBytes: limitRange(plan, 'maxKeyBytes')[0],
    maxValueBytes: limitRange(plan, 'maxValueBytes')[0],
    maxStateBytes: limitRange(plan, 'maxStateBytes')[0],
  })),
  /** At `maxStateBytes`, the dispatcher throws from a timer. */
  'full-state-crashes-worker': when(usesFeature('calls'), withDefaultStateLimit),
  /** A tombstone continues to use its key's share of the state limit for a minute. */
  'deleting-makes-no-room': when(
    hasCommand(({ op }) => op === 'delete' || op === 'untrack'),
    withDefaultStateLimit,
  ),
  /** `stop()` drops any data that is waiting to be sent, including the leave message. */
  'stop-drops-last-writes': when(
    hasCommand(isBulky),
    noStopInHandlers,
    steps((step, round) => {
      if (!isStop(step) || !commandsIn(round).some(isBulky)) return step
      return step.op === 'end' ? { ...step, how: 'kill' } : [settle, step]
    }),
  ),
  /** A graceful shutdown is reported as a failure if it follows a burst, or if other peers stop at the same time. */
  'stop-seems-failed': 'leave',
  /** After a restart on the same address, `joined()` can take many seconds, or never resolve. */
  'joined-slow-after-restart': 'joinTime',
  /** Right after a second `start()`, writes throw `ERR_STOPPED`. */
  'write-after-restart-refused': steps((step) => (step.op === 'cycle' ? [step, wait(1)] : step)),
  /** Data that a peer writes right after `start()` is reported with an empty `by` or `peer`. */
  'own-name-empty-at-start': when(
    usesFeature('presence', 'maps'),
    steps((step, round) => {
      const isStarting = round.findLast(({ op }) => op === 'start' || op === 'wait')?.op === 'start'
      return step.op === 'run' && isStarting ? [wait(1), step] : step
    }),
  ),
  /** Peers that crash at the same time are detected late. */
  'neighbours-noticed-late': steps((step, round) =>
    isCrash(step) && round.some(isEnd) && !round.some(isAbsence) ? [wait(5_000), step] : step,
  ),
  /** If a peer stalls for over a minute, it takes just as long again to drop a peer that crashed in the meantime. */
  'sleeper-keeps-dead-peer': when(
    (plan) => plan.steps.some(isCrash),
    limitStalls(() => 30_000),
  ),
  /** After a stall, a peer relays the keys and events of a peer that the others have already forgotten. */
  'sleeper-passes-on-old-keys': when(
    (plan) => usesFeature('keys', 'beliefs', 'events')(plan) && plan.steps.some(isEnd),
    limitStalls((plan) => Math.min(limitRange(plan, 'forgetAfterMS')[0], 30_000) / 2),
  ),
  /** A receiver that has forgotten a sender receives its unexpired events again. */
  'event-twice-after-forget': commands((command, plan) => {
    const [forgetMs] = limitRange(plan, 'forgetAfterMS')
    return command.op === 'say' ? { ...command, durationMS: Math.min(command.durationMS, forgetMs) } : command
  }),
  /** A receiver that is stopped and restarted receives unexpired events again. */
  'event-twice-after-restart': when(
    usesFeature('events'),
    steps((step) => (step.op === 'cycle' ? [] : step)),
  ),
  /** The deletion of a `believe` key only lasts for a day. */
  'believed-key-returns': when(usesFeature('beliefs'), settleBeforeSleep),
  /** Calls to a peer fail permanently if its incarnation number has increased by 25 to 49 days. */
  'calls-after-25-days': when(
    usesFeature('calls'),
    steps((step) => (step.op === 'suspend' || step.op === 'skew' ? { ...step, ms: step.ms % dayMs } : step)),
  ),
  /** Five consecutive failures move a worker's routing keys to another worker. */
  'key-moves-after-errors': when(
    hasCommand((command) => command.op === 'call' && mayFail(command)),
    removeRoutingKeys,
  ),
  /** A call can overtake an earlier call with the same routing key. */
  'key-order-lost': 'callOrder',
  /** A full queue also moves a routing key to another worker. */
  'key-moves-when-busy': when(({ world: { calls } }) => calls.concurrency + calls.queue < 1_000, removeRoutingKeys),
  /** Entries from departed peers count toward the surviving peer's limit. */
  'takeover-fills-survivor': when(usesSharedData, withDefaultStateLimit),
  /** Each peer sums the counter's shares in a different order, so fractional totals differ. */
  'counter-peers-disagree': commands((command) =>
    command.op === 'add' ? { ...command, amount: Math.ceil(command.amount) } : command,
  ),
  /** After `stop()`, maps and counters contain only the peer's own writes. */
  'shared-shrinks-at-stop': 'afterStop',
  /** `change` doesn't report keys that were removed while the peer was stopped. */
  'change-missed-while-stopped': when(
    (plan) => usesFeature('maps')(plan) && plan.steps.some(({ op }) => op === 'cycle'),
    steps((step) => (step.op === 'start' ? { ...step, listens: false } : step)),
  ),
  /** Deleting a key that hasn't arrived yet has no effect. */
  'later-delete-loses': commands((command) => (command.op === 'delete' ? { ...command, ifPresent: true } : command)),
  /** A departed peer's log restores a deleted key when the tombstone expires. */
  'deleted-key-returns-after-deploy': when(
    (plan) => usesFeature('maps')(plan) && plan.steps.some(isEnd),
    limits(({ forgetAfterMS }, { world }) => ({ forgetAfterMS: Math.min(forgetAfterMS, world.deletionMS / 2) })),
  ),
  /**
   * A value with a renewed TTL expires without leaving a tombstone, so a peer that was away can restore an old value.
   */
  'renewed-lifetime-revives-old-value': when((plan) => plan.steps.some(isAbsence), withMinMapTTL(30 * dayMs)),
  /** If a value expires in transit, the previous value stays readable for several seconds. */
  'old-value-lingers': when(
    (plan) => plan.world.pace === 'wan' || plan.steps.some(({ op }) => op === 'stall'),
    withMinMapTTL(3_000),
  ),
  /** If a tombstone expires in transit, the peers disagree permanently. */
  'maps-disagree-after-sleep': when(usesFeature('maps'), settleBeforeSleep),
  /** Entries are lost if peers are replaced faster than their successors can take over the entries. */
  'restart-loses-entries': when(
    usesSharedData,
    dropSharedDataIfManyExits,
    when(
      usesSharedData,
      noStopInHandlers,
      when(hasCommand(isBulky), withDefaultCopyLimit),
      steps((step, round) =>
        isEnd(step) ? [...(round.some(isMembershipChange) ? [settle] : []), step, settle] : step,
      ),
    ),
  ),
  /**
   * A killed writer's entries are only taken over after a quarter of `forgetAfterMS`, and this delay restarts in each
   * joining peer.
   */
  'replacements-lose-killed-writer': when(
    (plan) => usesSharedData(plan) && plan.steps.some(isCrash) && plan.world.pace !== 'slow',
    limits(({ forgetAfterMS }) => ({ forgetAfterMS: Math.min(forgetAfterMS, 30_000) })),
  ),
  /**
   * `joined()` resolves with partial data if the seed is still joining. This switch must follow all those that add a
   * `settle` step.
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

/** Whether a peer on an earlier release may lose one of its seeds at some point after the `visit` step. */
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

/** Settling after every exit takes CPU time, so a plan with many exits runs without shared data instead. */
function dropSharedDataIfManyExits(plan: Plan): Plan {
  const ends = plan.steps.filter(isEnd).length
  if (ends * (plan.steps.filter(isStart).length - ends) <= 60) return plan
  const features = plan.world.features.filter((name) => !/maps|counters|beliefs/.test(name))
  return { ...plan, world: { ...plan.world, features } }
}

/**
 * Restores the real threshold for takeovers. They aren't visible in a view, so they must finish before the cluster is
 * treated as settled.
 */
function withDefaultCopyLimit(plan: Plan): Plan {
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
