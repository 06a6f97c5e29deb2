import type { PeerRow, ProblemRow, SeedRejectionRow, MembershipUpdateRow } from '../../http/live/protocol.js'
import type { Mirror } from '../../http/live/mirror.js'
import { formatTime, plural, formatList, escapeInvisible } from './format.js'
import { type QueueFinding, findQueueProblems } from './queue-health.js'

/** A summary of a cluster's health, as sentences for operators. The most severe problem comes first. */
export interface Diagnosis {
  readonly level: 'good' | 'warn' | 'bad'
  readonly lines: readonly string[]
}

/** The health of the cluster and of its queue. */
interface PageDiagnosis extends Diagnosis {
  readonly findings: readonly QueueFinding[]
}

/** Peers that fail within this window might have failed for the same reason. */
const failureWindowMs = 10_000
/**
 * Peers that failed at about the same time are only reported as a group if there are at least `minFailureGroupSize` of
 * them, and they make up at least `minFailureGroupFraction` of the cluster.
 */
const minFailureGroupSize = 3
const minFailureGroupFraction = 0.1
/** Maximum number of sentences about each kind of problem. */
const maxSentencesPerKind = 3

/** Diagnoses the cluster and queue from the feed's data. Returns undefined before the first snapshot. */
export function diagnoseMirror({
  self,
  peers,
  rumours,
  refusals,
  problems,
  queue,
  queues,
}: Mirror): PageDiagnosis | undefined {
  if (!self) return undefined
  const rows = <Row>(table: ReadonlyMap<string, Row>): Row[] => [...table.values()]
  const unsolved = rows(problems).filter((problem) => !isCoveredByQueue(problem, queue, queues))
  const cluster = diagnose(self.name, rows(peers), rows(rumours), rows(refusals), unsolved)
  const findings = findQueueProblems(queue, rows(queues))
  return findings.length > 0 && cluster.level === 'good'
    ? { level: 'warn', lines: [], findings }
    : { ...cluster, findings }
}

/**
 * Whether a problem reports a dead letter that the queue's counts cover. The report lasts for a minute, even if the job
 * is retried or discarded, whereas the counts are current.
 */
function isCoveredByQueue({ peer, cause }: ProblemRow, queue: Mirror['queue'], rows: Mirror['queues']): boolean {
  const [, name] = /^the job \S+ of (".*") became a dead letter$/.exec(cause) ?? []
  if (name === undefined || queue?.silentSince !== null) return false
  const row = [...rows.values()].find(({ key }) => JSON.stringify(key) === name)
  return row !== undefined && row.dead !== null && !row.otherQueues.split(', ').includes(peer)
}

/** Diagnoses a cluster from the tables of the peer named `self`. */
export function diagnose(
  self: string,
  peers: readonly PeerRow[],
  rumours: readonly MembershipUpdateRow[],
  refusals: readonly SeedRejectionRow[] = [],
  problems: readonly ProblemRow[] = [],
): Diagnosis {
  const dead = peers.filter(({ state }) => state === 'dead')
  const suspects = peers.filter(({ state }) => state === 'suspect')
  const known = peers.filter(({ state }) => state !== 'left')
  const lines = [
    ...refusals.slice(0, maxSentencesPerKind).map(({ key, reason }) => {
      return `Seed ${escapeInvisible(key)} rejected this peer: ${escapeInvisible(reason)}.`
    }),
    ...describeDeadPeers(known, dead),
    ...describeProblems(self, problems),
    ...suspects.slice(0, maxSentencesPerKind).map(({ key }) => describeSuspect(key, self, rumours)),
    ...(suspects.length > maxSentencesPerKind
      ? [`${suspects.length - maxSentencesPerKind} more peers are suspected.`]
      : []),
    ...peers
      .flatMap(({ key, state, muteSince }) => {
        if (state !== 'alive' || muteSince === null) return []
        return `${escapeInvisible(key)} has not responded on its connection since ${formatTime(muteSince)}.`
      })
      .slice(0, maxSentencesPerKind),
    ...describeReportsAboutSelf(self, rumours),
  ]
  if (dead.length > 0 || (refusals.length > 0 && known.length < 2)) return { level: 'bad', lines }
  if (lines.length > 0) return { level: 'warn', lines }
  if (known.length < 2) return { level: 'good', lines: ['This peer is alone in its cluster.'] }
  return { level: 'good', lines: [`${known.length} of ${known.length} peers alive, no suspicions.`] }
}

/**
 * Returns one sentence per kind of problem, describing its first occurrence. The full list for each peer is in that
 * peer's details panel.
 */
function describeProblems(self: string, problems: readonly ProblemRow[]): string[] {
  const firsts = problems.filter(({ kind }, at) => problems.findIndex((other) => other.kind === kind) === at)
  return firsts.map(({ peer, kind, cause, remedy }) => {
    const others = new Set(problems.filter((other) => other.kind === kind).map((other) => other.peer))
    others.delete(peer)
    const also = others.size === 0 ? '' : ` Also on ${formatList([...others])}.`
    return escapeInvisible(`${peer === self ? 'This peer' : peer}: ${cause}; ${remedy}.${also}`)
  })
}

function describeDeadPeers(known: readonly PeerRow[], dead: readonly PeerRow[]): string[] {
  if (dead.length === 0) return []
  const names = formatList(dead.map(({ key }) => escapeInvisible(key)))
  const lines = [`${dead.length} of ${plural(known.length, 'peer')} dead: ${names}.`]
  if (dead.length * 2 >= known.length) {
    lines.push('At least half of the cluster is unreachable. This peer may be on the minority side of a partition.')
  }
  const hosts = new Map<string, PeerRow[]>()
  for (const peer of known) hosts.set(hostOf(peer.key), [...(hosts.get(hostOf(peer.key)) ?? []), peer])
  const deadHosts = [...hosts].filter(([, all]) => all.length > 1 && all.every(({ state }) => state === 'dead'))
  for (const [host, all] of deadHosts.slice(0, maxSentencesPerKind)) {
    lines.push(`All ${all.length} peers on host ${escapeInvisible(host)} are dead.`)
  }
  const group = findLargestFailureGroup(dead)
  const [first] = group
  const isLarge = group.length >= Math.max(minFailureGroupSize, known.length * minFailureGroupFraction)
  if (first && isLarge && deadHosts.length === 0) {
    const when = `within ${failureWindowMs / 1_000} s, at ${formatTime(first.since)}`
    lines.push(`${group.length} peers failed ${when}, which suggests a network partition or a common cause.`)
  }
  return lines
}

/** Returns the largest group of peers that failed within `failureWindowMs` of each other, in order of failure. */
function findLargestFailureGroup(dead: readonly PeerRow[]): readonly PeerRow[] {
  const sorted = [...dead].sort((a, b) => a.since - b.since)
  let best: readonly PeerRow[] = []
  let from = 0
  for (const [to, { since }] of sorted.entries()) {
    while (since - (sorted[from]?.since ?? since) > failureWindowMs) from++
    if (to + 1 - from > best.length) best = sorted.slice(from, to + 1)
  }
  return best
}

function describeSuspect(peer: string, self: string, rumours: readonly MembershipUpdateRow[]): string {
  const by = rumours.filter(({ about, verdict, stands }) => about === peer && verdict === 'suspect' && stands)
  const names = by.map((update) => (update.by === self ? 'this peer' : escapeInvisible(update.by)))
  return `${escapeInvisible(peer)} is suspected${names.length > 0 ? ` by ${formatList(names, 2)}` : ''}.`
}

/** Describes any suspicions or death declarations that other peers have reported about this peer. */
function describeReportsAboutSelf(self: string, rumours: readonly MembershipUpdateRow[]): string[] {
  return (
    [
      ['dead', 'was declared dead'],
      ['suspect', 'is suspected'],
    ] as const
  ).flatMap(([reported, predicate]) => {
    const by = rumours.filter(({ about, verdict, stands }) => about === self && verdict === reported && stands)
    return by.length === 0
      ? []
      : `This peer ${predicate} by ${formatList(by.map((update) => escapeInvisible(update.by)))}.`
  })
}

/** Returns the host part of a peer's name. */
export function hostOf(name: string): string {
  return name.slice(0, name.lastIndexOf(':'))
}

/** Returns a function that formats these peer names, shortening them to the port if they all have the same host. */
export function createNameShortener(names: readonly string[]): (name: string) => string {
  const isOneHost = new Set(names.map(hostOf)).size <= 1
  return (name) => escapeInvisible(isOneHost ? name.slice(hostOf(name).length) : name)
}
