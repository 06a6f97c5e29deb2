import { join } from 'node:path'
import type { Clock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import type { Telepathine } from '../../telepathine.js'
import type { AppDistributor } from './distribution.js'
import { fingerprint } from './fingerprint.js'
import { deniedError, type Manifest, type SignedManifest } from './manifest.js'
import type { CommandStore } from '../rollout/command-store.js'
import type { PublishedKeys } from '../rollout/published-keys.js'
import { type AppSpec, findApp, appDirName } from './spec.js'
import type { VersionStore, StoredVersion } from './version-store.js'
import { parseStatus, parseVersions, statusKeyPrefix, type VersionRef, type Want } from '../rollout/app-state.js'

const log = createDebug('telepathine:apps')

/**
 * Prefixes of the per-peer keys that advertise versions. A `storedVersionsKeyPrefix` key lists the stored versions of
 * an app directory, and a `runHistoryKeyPrefix` key lists the versions of an app that have run.
 */
export const storedVersionsKeyPrefix = 'apps:stored:'
export const runHistoryKeyPrefix = 'apps:ran:'

/** A download fails if no peer has advertised the version for this long. */
const missingVersionTimeoutMs = 5_000
/** Timeout for fetching manifests from other peers. */
const manifestTimeoutMs = 3_000
/**
 * Limits how far the version number in a start command can exceed the highest version in a signed manifest. Commands
 * aren't signed, so higher numbers are ignored to prevent a peer from exhausting the range of version numbers.
 */
const maxUnsignedVersionGap = 1_000
const maxPrefetchedHashes = 10_000

/** An app's code, ready to be started. */
export interface AppCode {
  readonly spec: AppSpec
  /** The archive's hash, or undefined if the app comes from the peer's local apps directory. */
  readonly archive: string | undefined
  /** A string that identifies the code, and changes whenever the code does. */
  readonly identity: string
}

/** Summarizes the versions of an app directory across the cluster. */
export interface VersionSummary {
  /** The highest version number, or 0 if there are no versions. */
  readonly highest: number
  /** For each app, the rollback target: the highest version that has run and is lower than the requested version. */
  readonly previous: Readonly<Record<string, SignedManifest>>
}

/** Thrown when no live peer has the requested version. */
export class VersionMissingError extends TelepathineError {
  constructor() {
    super('ERR_NO_WORKER', 'no live peer has this version: deploy it again')
  }
}

/** The dependencies of a {@link VersionCatalog}. */
export interface VersionCatalogDeps {
  readonly peer: Telepathine
  readonly clock: Clock
  readonly keys: PublishedKeys
  readonly store: VersionStore
  readonly commands: CommandStore
  readonly distribution: AppDistributor
  /** The peer's local apps directory. */
  readonly folder: string
}

/** Tracks the app versions in the cluster: which peers store them, and which of them have run. */
export class VersionCatalog {
  readonly #deps: VersionCatalogDeps
  /**
   * Manifest hashes of the versions that `prefetchVersions` shouldn't request again, because their download has already
   * started or was rejected.
   */
  readonly #prefetchedHashes = new Set<string>()

  constructor(deps: VersionCatalogDeps) {
    this.#deps = deps
  }

  /** Publishes the versions that this peer stores, and those that it has seen run. */
  publish(): void {
    const { keys, store, commands } = this.#deps
    for (const folder of new Set(store.all.map(({ manifest }) => manifest.app))) {
      keys.setIfChanged(storedVersionsKeyPrefix + folder, store.versions(folder).map(toVersionRef))
    }
    for (const [app, { ran }] of commands.all) if (ran.length > 0) keys.setIfChanged(runHistoryKeyPrefix + app, ran)
  }

  /** Whether this peer stores the version with the given manifest hash. */
  has(hash: string): boolean {
    return this.#deps.store.find(hash) !== undefined
  }

  /** Records which versions of an app are running, on this peer or on others. */
  recordRunningVersions(app: string): void {
    const { keys, store, commands } = this.#deps
    const known = commands.all.get(app)
    if (!known || known.ran.some(({ hash }) => hash === known.want.hash)) return
    for (const value of [keys.get(statusKeyPrefix + app), ...this.#remoteValues(statusKeyPrefix + app)]) {
      const { state, version } = parseStatus(value) ?? {}
      const stored = store.versions(appDirName(app)).find(({ manifest }) => manifest.version === version)
      if (stored) commands.recordRun(app, toVersionRef(stored))
      else if (state === 'running' && version === undefined) commands.recordRun(app, { hash: undefined, version: 0 })
    }
  }

  /** Returns the versions of an app from the run histories of this peer and the other live peers, highest first. */
  getRunHistory(app: string): VersionRef[] {
    const own = this.#deps.commands.all.get(app)?.ran ?? []
    const all = [...own, ...this.#remoteValues(runHistoryKeyPrefix + app).flatMap(parseVersions)]
    const distinct = new Map(all.map((name) => [`${name.version} ${name.hash}`, name]))
    return [...distinct.values()].sort((a, b) => b.version - a.version)
  }

  /**
   * Finds the code that a start command requests, and downloads it if necessary. Because commands aren't signed, a
   * version older than a stored one is accepted only if it has run before.
   *
   * @throws Rejects with `ERR_DENIED`, {@link VersionMissingError}, any error from `findApp`, or the signal's reason.
   */
  async resolveRequestedCode(app: string, { hash }: Want, isProven: boolean, signal: AbortSignal): Promise<AppCode> {
    if (hash === undefined) return this.#resolveLocalCode(app)
    const hasRun = isProven || this.getRunHistory(app).some((name) => name.hash === hash)
    const lowest = hasRun ? (this.#deps.commands.all.get(app)?.ran[0]?.version ?? 0) : undefined
    return this.#resolveStoredCode(app, await this.#downloadVersion(app, hash, lowest, signal))
  }

  /**
   * Finds the code for a version returned by {@link VersionCatalog.getRunHistory}. Rejects with the same errors as
   * {@link VersionCatalog.resolveRequestedCode}.
   */
  async resolveEarlierCode(app: string, { hash, version }: VersionRef, signal: AbortSignal): Promise<AppCode> {
    return hash === undefined
      ? this.#resolveLocalCode(app)
      : this.#resolveStoredCode(app, await this.#downloadVersion(app, hash, version, signal))
  }

  /**
   * Downloads the requested version and the most recent version that has run, as spare copies. This keeps both
   * available if the peers that run the app go away.
   */
  prefetchVersions(app: string, want: Want, signal: AbortSignal, onStored: () => void): void {
    const names = [{ hash: want.hash, version: undefined }, ...this.getRunHistory(app).slice(0, 1)]
    for (const { hash, version } of names) {
      if (hash === undefined || this.#prefetchedHashes.has(hash) || this.has(hash)) continue
      if (this.#prefetchedHashes.size >= maxPrefetchedHashes) this.#prefetchedHashes.clear()
      this.#prefetchedHashes.add(hash)
      this.#downloadVersion(app, hash, version, signal).then(onStored, (error: unknown) => {
        log('cannot prefetch a spare copy of %s: %s', app, error)
        if (error instanceof VersionMissingError) this.#prefetchedHashes.delete(hash)
      })
    }
  }

  /** Downloads a manifest's archive from peers that store an identical archive under a different version. */
  async fetchIdenticalArchive(manifest: Manifest, signal: AbortSignal): Promise<void> {
    const identical = (await this.#fetchManifests(manifest.app)).find(
      (each) => each.manifest.sha256 === manifest.sha256,
    )
    if (identical)
      await this.#deps.distribution.getArchive(
        manifest,
        this.#createDownloadPeerFinder(manifest.app, identical.hash),
        signal,
      )
  }

  /**
   * Summarizes the versions of an app directory. This queries other peers, because a peer that joined late might not
   * store any versions itself.
   */
  async summarizeVersions(folder: string): Promise<VersionSummary> {
    const manifests = await this.#fetchManifests(folder)
    const signed = manifests[0]?.manifest.version ?? 0
    const commands = this.#desiredStatesForDir(folder)
    const claimed = commands
      .map(([, { version = 0 }]) => version)
      .filter((each) => each <= signed + maxUnsignedVersionGap)
    const previous = commands.flatMap(([app, { version = 0 }]) => {
      const ran = new Set(this.getRunHistory(app).map(({ hash }) => hash))
      const found = manifests.find(({ hash, manifest }) => ran.has(hash) && manifest.version < version)
      return found ? [[app, found.signed] as const] : []
    })
    return { highest: Math.max(signed, ...claimed), previous: Object.fromEntries(previous) }
  }

  /**
   * Returns the verified manifests for an app directory, highest version first: those that this peer stores, and up to
   * 64 more from other live peers.
   */
  async #fetchManifests(folder: string): Promise<StoredVersion[]> {
    const { clock, store, distribution } = this.#deps
    const stored = this.#remoteValues(storedVersionsKeyPrefix + folder).flatMap(parseVersions)
    const names = [...this.#desiredStatesForDir(folder).map(([, want]) => want), ...stored]
    const hashes = new Set(names.flatMap(({ hash }) => (hash === undefined || this.has(hash) ? [] : [hash])))
    const timeout = new AbortController()
    const cancel = clock.after(manifestTimeoutMs, () => timeout.abort())
    const asked = await Promise.all(
      [...hashes].slice(0, 64).map((hash) => {
        const holders = this.#peersWithVersion(folder, hash)
        return distribution.manifest(hash, holders, 0, timeout.signal).catch(() => undefined)
      }),
    )
    cancel()
    const all = [...store.versions(folder), ...asked.filter((each) => each?.manifest.app === folder)]
    return (all as StoredVersion[]).sort((a, b) => b.manifest.version - a.manifest.version)
  }

  async #resolveLocalCode(app: string): Promise<AppCode> {
    const spec = await findApp(app, join(this.#deps.folder, appDirName(app)))
    return { spec, archive: undefined, identity: `${spec.file} ${await fingerprint(spec.folder)}` }
  }

  async #resolveStoredCode(app: string, { manifest, hash }: StoredVersion): Promise<AppCode> {
    const spec = await findApp(app, await this.#deps.store.ensureUnpacked(manifest), manifest.version)
    return { spec, archive: manifest.sha256, identity: hash }
  }

  /**
   * Downloads, unpacks and stores the version with the given manifest hash.
   *
   * @param lowest the lowest acceptable version number, which defaults to the highest stored version
   */
  async #downloadVersion(
    app: string,
    hash: string,
    lowest: number | undefined,
    signal: AbortSignal,
  ): Promise<StoredVersion> {
    const { store, distribution } = this.#deps
    const folder = appDirName(app)
    const stored = await distribution.getVersion(hash, this.#createDownloadPeerFinder(folder, hash), signal, lowest)
    const { app: manifestApp, version } = stored.manifest
    if (manifestApp !== folder) throw deniedError(`the manifest must be for app ${folder}, got ${manifestApp}`)
    const limit = lowest ?? store.versions(folder)[0]?.manifest.version ?? 0
    if (version < limit)
      throw deniedError(`version ${version} of ${folder} is older than version ${limit}, which this peer already has`)
    await store.ensureUnpacked(stored.manifest)
    await store.save(stored, lowest)
    signal.throwIfAborted()
    this.publish()
    return stored
  }

  /**
   * Returns a function that lists the peers to download a version from. That function throws
   * {@link VersionMissingError} once no peer has advertised the version for `missingVersionTimeoutMs`.
   */
  #createDownloadPeerFinder(folder: string, hash: string): () => readonly string[] {
    const { clock } = this.#deps
    let seenAt = clock.now()
    return () => {
      const holders = this.#peersWithVersion(folder, hash)
      if (holders.length > 0) seenAt = clock.now()
      else if (clock.now() - seenAt > missingVersionTimeoutMs) throw new VersionMissingError()
      return holders
    }
  }

  #peersWithVersion(folder: string, hash: string): string[] {
    const { peer } = this.#deps
    const apps = this.#desiredStatesForDir(folder).map(([app]) => app)
    return peer.livePeers().filter((other) => {
      if (parseVersions(peer.getRemote(other, storedVersionsKeyPrefix + folder)).some((name) => name.hash === hash))
        return true
      return apps.some((app) => parseStatus(peer.getRemote(other, statusKeyPrefix + app))?.holds === hash)
    })
  }

  #desiredStatesForDir(folder: string): (readonly [string, Want])[] {
    return [...this.#deps.commands.all]
      .filter(([app]) => appDirName(app) === folder)
      .map(([app, { want }]) => [app, want])
  }

  /** Returns the value of `key` on each of the other live peers. */
  #remoteValues(key: string): unknown[] {
    const { peer } = this.#deps
    return peer.livePeers().map((other) => peer.getRemote(other, key))
  }
}

function toVersionRef({ hash, manifest }: StoredVersion): VersionRef {
  return { hash, version: manifest.version }
}
