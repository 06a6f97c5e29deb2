/** Information that an `AppHost` makes available to its peer's HTTP routes. */
import type { PeerPort } from '../peer/port.js'
import { HTTPError } from './errors.js'

/** The internal service through which app hosts download from each other. Every app host serves it. */
export const distributionServiceName = 'telepathine.apps'

/** A worker app and its state on each peer. This is a subset of `AppInfo` in `lib/apps`. */
export interface RunningApp {
  readonly name: string
  readonly want: { readonly run: boolean }
  readonly peers: Readonly<Record<string, AppPeerStatus>>
}

/** The state of an app on a peer. */
export interface AppPeerStatus {
  readonly state: string
  readonly version: number | undefined
  readonly error: string | undefined
}

/** The queries that the HTTP routes can make on an `AppHost`. */
export interface HostedApps {
  /** Returns all worker apps in the cluster. */
  apps(): readonly RunningApp[]
  /** Returns the names of the apps that have a process on this peer. */
  processes(): readonly string[]
  /** Whether a service belongs to an app that is supposed to be running, even if no peer currently serves it. */
  expects(service: string): boolean
}

const noApps: HostedApps = { apps: () => [], processes: () => [], expects: () => false }

/** Returns the peer's running app hosts, in the order in which they started. */
function getAppHosts(port: PeerPort): HostedApps[] {
  return port.getOrCreate(getAppHosts, () => [])
}

/** Registers an app host with the peer. Returns a function that unregisters it. */
export function addAppHost(port: PeerPort, host: HostedApps): () => void {
  const hosts = getAppHosts(port)
  hosts.push(host)
  return () => void hosts.splice(hosts.indexOf(host), 1)
}

/** Returns the peer's most recently started app host, or a stub with no apps if there is none. */
export function getHostedApps(port: PeerPort): HostedApps {
  return getAppHosts(port).at(-1) ?? noApps
}

/**
 * Explains an unmatched request that only an app host could have handled.
 *
 * @throws HTTPError 404 if the path belongs to an app host, and the peer has none
 */
export function checkAppHost(port: PeerPort, path: string): void {
  if (getAppHosts(port).length > 0 || !/^\/(apps(\/|$)|deploy$)/.test(path)) return
  const remedy = 'use one that runs an AppHost, such as telepathine peer without --no-apps'
  throw new HTTPError(404, 'ERR_KEY', `this peer does not host apps: ${remedy}`)
}
