import { createHash, randomBytes } from 'node:crypto'
import { isAppName } from '../bundle/spec.js'

/**
 * An app's desired state, as set by the latest start or stop command. Every app host republishes it as a per-peer key,
 * so it outlives the peer that issued the command and reaches peers that join later.
 */
export interface Want {
  /** Whether the app should be running. */
  readonly run: boolean
  /** The start or stop command's ID. Peers that have acted on the command report it in {@link Standing.order}. */
  readonly order: string
  /**
   * When the command was issued, as Unix time in milliseconds. This timestamp is always higher than the previous
   * command's, and the command with the highest one wins. Without a timestamp, gossip would keep whichever command was
   * written last, which could be a stale one from a peer that had been offline.
   */
  readonly at: number
  /** The number of peers that should run the app, or `undefined` for all peers. */
  readonly peers: number | undefined
  /** The hash of the manifest to run, or `undefined` if each peer runs the app from its local apps directory. */
  readonly hash: string | undefined
  /** The version number from the manifest. */
  readonly version: number | undefined
  /**
   * Set if the app was accepting tasks when the command was issued. A restarting or joining peer has no other way to
   * know this.
   */
  readonly replacesWorker?: true
}

/** An app's status on one peer. */
export interface Standing {
  /**
   * The app's state on the peer. In addition to `starting`, `running`, `failed` and `stopped`, it can be:
   *
   * - `fetching`: The peer is downloading the code.
   * - `ready`: The peer is waiting until this version is running on the first peer in the rollout.
   * - `waiting`: The app crashed and is waiting to be restarted.
   */
  readonly state: 'fetching' | 'ready' | 'starting' | 'running' | 'waiting' | 'failed' | 'stopped'
  /** The ID of the start or stop command that this status refers to. */
  readonly order: string
  /**
   * The version that is running or ran most recently, even if the latest command failed. It is `undefined` if the app
   * comes from the peer's local apps directory.
   */
  readonly version: number | undefined
  /** The manifest hash of the version that others can download from this peer, or `undefined` if there is none. */
  readonly holds: string | undefined
  /** The error message, if the app failed. */
  readonly error: string | undefined
  /**
   * A hint for diagnosing problems. If the app is running but unexpectedly isn't accepting tasks, this explains why. If
   * the app failed to start, this may say that its old process is still running.
   */
  readonly notice?: string
  /** Whether the peer launched the app for this command. If so, any failure is due to the app rather than the peer. */
  readonly tried: boolean
}

/** Identifies a version of an app directory. */
export interface VersionRef {
  /** The manifest's hash. Undefined for the app in each peer's local apps directory, whose version is 0. */
  readonly hash: string | undefined
  readonly version: number
}

/**
 * Key prefixes, each followed by an app name. `commandKeyPrefix` is for the latest command, and `statusKeyPrefix` is
 * for the app's status on a peer.
 */
export const commandKeyPrefix = 'apps:want:'
export const statusKeyPrefix = 'apps:at:'

export const appStates: readonly Standing['state'][] = [
  'fetching',
  'ready',
  'starting',
  'running',
  'waiting',
  'failed',
  'stopped',
]
const maxPeers = 100_000
const maxVersions = 256
/** Maximum length of a published error message, in characters. */
export const maxErrorLength = 2_000
/**
 * How far in the future another peer's command timestamp can be. A command that exceeds this limit is rejected. The
 * highest timestamp wins, so such a command could never be replaced.
 */
const maxClockSkewMs = 86_400_000

/** Creates the ID and timestamp for a new command. The timestamp is always later than the previous command's. */
export function createCommandIdAndTime(before: Want | undefined, now: number): Pick<Want, 'order' | 'at'> {
  return { order: randomBytes(8).toString('hex'), at: Math.max(now, (before?.at ?? 0) + 1) }
}

/** Whether command `a` supersedes `b`. This is a total order, so all peers converge on the same command. */
export function isNewerCommand(a: Want, b: Want | undefined): boolean {
  return b === undefined || a.at > b.at || (a.at === b.at && a.order > b.order)
}

/** Parses a command that a peer published. Returns undefined if it is malformed. */
export function parseDesiredState(value: unknown, now: number): Want | undefined {
  if (typeof value !== 'object' || value === null) return undefined
  const { run, order, at, peers, hash, version, replacesWorker } = value as Partial<Record<keyof Want, unknown>>
  if (!isPositiveInteger(at, now + maxClockSkewMs)) return undefined
  if (typeof run !== 'boolean' || typeof order !== 'string' || !/^[0-9a-f]{16}$/.test(order)) return undefined
  if (peers !== undefined && !isPositiveInteger(peers, maxPeers)) return undefined
  if (hash !== undefined && !isHash(hash)) return undefined
  if (version !== undefined && !isPositiveInteger(version, Number.MAX_SAFE_INTEGER)) return undefined
  return { run, order, at, peers, hash, version, ...(replacesWorker === true && { replacesWorker }) }
}

/** Parses a status that a peer published. Returns undefined if it is malformed. */
export function parseStatus(value: unknown): Standing | undefined {
  if (typeof value !== 'object' || value === null) return undefined
  const { state, order, version, holds, error, notice, tried } = value as Partial<Record<keyof Standing, unknown>>
  if (!appStates.includes(state as Standing['state']) || typeof order !== 'string') return undefined
  return {
    state: state as Standing['state'],
    order,
    version: isPositiveInteger(version, Number.MAX_SAFE_INTEGER) ? version : undefined,
    holds: typeof holds === 'string' ? holds : undefined,
    error: typeof error === 'string' ? error.slice(0, maxErrorLength) : undefined,
    ...(typeof notice === 'string' && { notice: notice.slice(0, maxErrorLength) }),
    tried: tried === true,
  }
}

/** Parses a published or stored list of versions, skipping malformed entries. */
export function parseVersions(value: unknown): VersionRef[] {
  return (Array.isArray(value) ? value.slice(0, maxVersions) : []).flatMap((each): VersionRef[] => {
    const { hash, version } = (each ?? {}) as Partial<Record<keyof VersionRef, unknown>>
    if (hash === undefined && version === 0) return [{ hash, version }]
    return isHash(hash) && isPositiveInteger(version, Number.MAX_SAFE_INTEGER) ? [{ hash, version }] : []
  })
}

/** Extracts the app name from a command key. Returns undefined for any other key. */
export function appNameFromKey(key: string): string | undefined {
  const name = key.slice(commandKeyPrefix.length)
  return key.startsWith(commandKeyPrefix) && isAppName(name) ? name : undefined
}

/**
 * Returns the peers that should run an app. Rendezvous hashing gives the same result on every peer without any
 * coordination, and the result changes little when a peer joins or leaves.
 */
export function selectPeers(app: string, want: Want, hosts: readonly string[]): readonly string[] {
  if (want.peers === undefined || want.peers >= hosts.length) return hosts
  return rankPeers(app, hosts).slice(0, want.peers)
}

/** Sorts peers by their rendezvous hash for an app, with the preferred peer first. */
export function rankPeers(app: string, peers: readonly string[]): string[] {
  const ranked = peers.map((peer) => ({ peer, rank: createHash('sha256').update(`${app}\n${peer}`).digest('hex') }))
  return ranked.sort((a, b) => (a.rank < b.rank ? -1 : 1)).map(({ peer }) => peer)
}

function isHash(value: unknown): value is string {
  return typeof value === 'string' && /^[0-9a-f]{64}$/.test(value)
}

function isPositiveInteger(value: unknown, max: number): value is number {
  return Number.isSafeInteger(value) && (value as number) >= 1 && (value as number) <= max
}
