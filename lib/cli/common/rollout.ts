import { setTimeout as sleep } from 'node:timers/promises'
import type { Command } from 'commander'
import type { AppInfo } from '../../apps/index.js'
import type { PeerAddress } from './arguments.js'
import type { PeerCommandOptions } from './peer-command.js'
import { PeerClient } from './client.js'
import { sanitize, print, type Progress } from './output.js'

const pollIntervalMs = 150
/** Time allowed for a start or stop request to reach all peers. */
const propagationTimeoutMs = 1_000
/** How long the final status request can take. It starts just after the rollout's timeout expires. */
const lastPollTimeoutMs = 1_000
const rolloutContinuesHint = 'the peers will continue without this command'

/** Final status of an app on one peer. */
export interface PeerOutcome {
  readonly state: string
  readonly version?: number
  readonly error?: string
  readonly notice?: string
}

/** The result of a start or stop request across all peers. */
export interface Rollout {
  readonly app: string
  readonly order: string
  /** The app's final status on each peer, by peer name. */
  readonly peers: Readonly<Record<string, PeerOutcome>>
  /** Whether every peer has reached the desired state. */
  readonly complete: boolean
}

/**
 * Creates the HTTP client for the `start` and `stop` commands. The idle timeout is `--timeout`, plus `--answer-timeout`
 * if the user set it explicitly. For uploads, it is always the sum of both, because an upload looks idle while a slow
 * link drains the send buffer, and while the peer unpacks the archive.
 */
export function createRolloutClient(address: PeerAddress, command: Command): PeerClient {
  const isExtended = command.getOptionValueSource('answerTimeout') !== 'default'
  const { token, timeout = 0, answerTimeout = 0 } = command.opts<PeerCommandOptions>()
  const extendedMs = (timeout + answerTimeout) * 1_000
  return new PeerClient(address, token, isExtended ? extendedMs : timeout * 1_000, extendedMs)
}

/**
 * Waits until the start or stop request with the ID `order` has succeeded or failed on every peer that it applies to.
 *
 * @throws Error after `timeoutMs`, with the names of the unfinished peers
 */
export async function waitForRollout(
  client: PeerClient,
  app: string,
  order: string,
  wanted: 'running' | 'stopped',
  timeoutMs: number,
  progress: Progress,
  interrupted: AbortSignal,
): Promise<Rollout> {
  const startedAt = Date.now()
  const timedOut = `not done after ${timeoutMs / 1_000} s`
  const timeoutSignal = AbortSignal.timeout(timeoutMs + pollIntervalMs + lastPollTimeoutMs)
  const signal = AbortSignal.any([interrupted, timeoutSignal])
  for (;;) {
    const info = (await client.request(`/apps/${app}`, { signal }).catch((cause: unknown) => {
      progress.clear()
      if (!signal.aborted) throw cause
      const why = timeoutSignal.aborted ? `${timedOut}: ${client.name} is not responding` : 'interrupted'
      throw new Error(`${why}; ${rolloutContinuesHint}`, { cause })
    })) as AppInfo
    if (info.want.order !== order)
      throw new Error(`another start or stop request for ${app} has replaced this one: ${info.want.order}`)
    const targets = wanted === 'running' ? info.chosen : Object.keys(info.peers)
    const statuses = targets.map((peer) => [peer, info.peers[peer]] as const)
    const settled = statuses.filter(([, status]) => status?.order === order && isFinalState(status.state, wanted))
    const rest = formatPending(
      statuses.map(([, status]) => status),
      order,
      wanted,
    )
    progress.show(`${app}: ${settled.length} of ${targets.length} peers${rest}`)
    const isPastSettleTime = Date.now() - startedAt > propagationTimeoutMs
    const isDone =
      settled.length === targets.length && (isPastSettleTime || settled.every(([, status]) => status?.state === wanted))
    if (isDone && (targets.length > 0 || isPastSettleTime)) {
      progress.clear()
      const peers = Object.fromEntries(settled.map(([peer, status]) => [peer, toOutcome(status)]))
      return { app, order, peers, complete: settled.every(([, status]) => status?.state === wanted) }
    }
    if (Date.now() - startedAt > timeoutMs) {
      progress.clear()
      const late = statuses
        .filter(([, status]) => status?.order !== order || !isFinalState(status.state, wanted))
        .map(([peer]) => peer)
      throw new Error(`${timedOut} on ${late.join(', ')}; ${rolloutContinuesHint}`)
    }
    await sleep(pollIntervalMs)
  }
}

/** Prints a line for each peer and a summary. Returns whether the rollout is complete. */
export function printRolloutSummary({ app, peers, complete }: Rollout, wanted: 'running' | 'stopped'): boolean {
  const rows = Object.entries(peers).toSorted(([a], [b]) => (a < b ? -1 : 1))
  for (const [peer, { state, version, error }] of rows) {
    const which = version === undefined || state !== 'running' ? '' : ` version ${version}`
    const stays = version === undefined || state !== 'failed' ? '' : `; keeping version ${version}`
    print(sanitize(`${peer}  ${state}${which}${error === undefined ? '' : `: ${error}`}${stays}`))
  }
  for (const notice of new Set(rows.map(([, each]) => each.notice))) if (notice) print(sanitize(`${app}: ${notice}`))
  const count = rows.filter(([, { state }]) => state === wanted).length
  print(`${app} ${wanted === 'running' ? 'runs' : 'is stopped'} on ${count} of ${rows.length} peers`)
  return complete
}

type PeerStatus = AppInfo['peers'][string] | undefined

/** Summarizes the states of the unfinished peers, such as `, 3 fetching, 1 ready`. */
function formatPending(statuses: readonly PeerStatus[], order: string, wanted: 'running' | 'stopped'): string {
  const counts = new Map<string, number>()
  for (const status of statuses) {
    if (status?.order === order && !isFinalState(status.state, wanted))
      counts.set(status.state, (counts.get(status.state) ?? 0) + 1)
  }
  return [...counts].map(([state, count]) => `, ${count} ${state}`).join('')
}

function isFinalState(state: string, wanted: 'running' | 'stopped'): boolean {
  return state === wanted || state === 'failed'
}

function toOutcome(status: PeerStatus): PeerOutcome {
  const { state = 'unknown', version, error, notice } = status ?? {}
  return {
    state,
    ...(version !== undefined && { version }),
    ...(error !== undefined && { error }),
    ...(notice !== undefined && { notice }),
  }
}
