/** What a host of apps lets the pages of its peer know. */
import type { PeerPort } from '../peer/port.js'

/** A worker app and its state on each peer. A part of `AppInfo` in `lib/apps`. */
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

/** The answers of a host. */
export interface HostedApps {
  /** The worker apps of the cluster. */
  apps(): readonly RunningApp[]
  /** The apps with a process on this peer. */
  processes(): readonly string[]
  /** Whether a service belongs to an app that is to run, even if no peer serves it at the moment. */
  expects(service: string): boolean
}

const noApps: HostedApps = { apps: () => [], processes: () => [], expects: () => false }

/** The hosts of each peer that have started, in that order. */
function hostsOf(port: PeerPort): HostedApps[] {
  return port.getOrCreate(hostsOf, () => [])
}

/** Registers a host. Returns a function that removes it. */
export function addHost(port: PeerPort, host: HostedApps): () => void {
  const hosts = hostsOf(port)
  hosts.push(host)
  return () => void hosts.splice(hosts.indexOf(host), 1)
}

/** The answers of the latest host; empty ones if the peer has none. */
export function getHostedApps(port: PeerPort): HostedApps {
  return hostsOf(port).at(-1) ?? noApps
}
