import { join } from 'node:path'
import type { Clock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import type { Telepathine } from '../../telepathine.js'
import type { Distribution } from './distribution.js'
import { fingerprint } from './fingerprint.js'
import { denied, type Manifest, type SignedManifest } from './manifest.js'
import type { Orders } from '../rollout/orders.js'
import type { OwnKeys } from '../rollout/own-keys.js'
import { type AppSpec, findApp, folderOf } from './spec.js'
import type { Store, StoredVersion } from './store.js'
import { readStanding, readVersions, standingKey, type VersionName, type Want } from '../rollout/wants.js'

const log = createDebug('telepathine:apps')

/** Prefixes of the keys for the versions of a folder that a peer stores, and for those of an app that have run. */
export const storedKey = 'apps:stored:'
export const ranKey = 'apps:ran:'

/** A host on an older release may have a version without advertising it. After this delay, any host may be asked. */
const askAnyMs = 1_000
/** After this time without a holder, a download fails. */
const missingMs = 5_000
/** Time limit for the manifests of other peers. */
const surveyMs = 3_000
/** Unsigned versions further than this above the highest signed one are ignored, so no peer can exhaust the range. */
const unsignedLeadMax = 1_000
const sparesMax = 10_000

/** The code of an app, ready to be started. */
export interface AppCode {
  readonly spec: AppSpec
  /** Hash of its archive; undefined for an app of the peer's own folder. */
  readonly archive: string | undefined
  /** Equal for equal code. */
  readonly identity: string
}

/** What the cluster knows of the versions of an app folder. */
export interface Survey {
  /** The highest version; 0: none. */
  readonly highest: number
  /** For each app, the last version that ran before the ordered version. */
  readonly previous: Readonly<Record<string, SignedManifest>>
}

/** No live peer has a version. */
export class VersionMissing extends TelepathineError {
  constructor() {
    super('ERR_NO_WORKER', 'no live peer has this version: deploy it again')
  }
}

/** Arguments of a {@link Catalog}. */
export interface CatalogDeps {
  readonly peer: Telepathine
  readonly clock: Clock
  readonly keys: OwnKeys
  readonly store: Store
  readonly orders: Orders
  readonly distribution: Distribution
  /** Folder of the peer's own apps. */
  readonly folder: string
}

/** The versions of apps in the cluster: which peers have them, and which of them have run. */
export class Catalog {
  readonly #deps: CatalogDeps
  /** Hashes of the versions that are being downloaded as spares, or were refused. */
  readonly #spares = new Set<string>()

  constructor(deps: CatalogDeps) {
    this.#deps = deps
  }

  /** Publishes the versions that this peer stores, and those that it has seen run. */
  publish(): void {
    const { keys, store, orders } = this.#deps
    for (const folder of new Set(store.all.map(({ manifest }) => manifest.app))) {
      keys.update(storedKey + folder, store.versions(folder).map(nameOf))
    }
    for (const [app, { ran }] of orders.all) if (ran.length > 0) keys.update(ranKey + app, ran)
  }

  /** Whether this peer stores the version with this manifest. */
  has(hash: string): boolean {
    return this.#deps.store.find(hash) !== undefined
  }

  /** Records which versions of an app run on this peer and on others. */
  observe(app: string): void {
    const { keys, store, orders } = this.#deps
    const known = orders.all.get(app)
    if (!known || known.ran.some(({ hash }) => hash === known.want.hash)) return
    for (const value of [keys.get(standingKey + app), ...this.#published(standingKey + app)]) {
      const { state, version } = readStanding(value) ?? {}
      const stored = store.versions(folderOf(app)).find(({ manifest }) => manifest.version === version)
      if (stored) orders.recordRun(app, nameOf(stored))
      else if (state === 'running' && version === undefined) orders.recordRun(app, { hash: undefined, version: 0 })
    }
  }

  /** The versions of an app that have run on any peer, the highest first. */
  ran(app: string): VersionName[] {
    const own = this.#deps.orders.all.get(app)?.ran ?? []
    const all = [...own, ...this.#published(ranKey + app).flatMap(readVersions)]
    const distinct = new Map(all.map((name) => [`${name.version} ${name.hash}`, name]))
    return [...distinct.values()].sort((a, b) => b.version - a.version)
  }

  /**
   * Finds the code that an order names, and downloads it if necessary. Orders are not signed, so only a version that
   * has run may be older than a stored one.
   *
   * @throws TelepathineError (by rejection) `ERR_DENIED`, {@link VersionMissing}, as `findApp`; the signal's reason
   */
  async ordered(app: string, { hash }: Want, isProven: boolean, signal: AbortSignal): Promise<AppCode> {
    if (hash === undefined) return this.#own(app)
    const hasRun = isProven || this.ran(app).some((name) => name.hash === hash)
    const lowest = hasRun ? (this.#deps.orders.all.get(app)?.ran[0]?.version ?? 0) : undefined
    return this.#code(app, await this.#download(app, hash, lowest, signal))
  }

  /** Finds the code of a version from {@link Catalog.ran}. Rejects as {@link Catalog.ordered} does. */
  async earlier(app: string, { hash, version }: VersionName, signal: AbortSignal): Promise<AppCode> {
    return hash === undefined ? this.#own(app) : this.#code(app, await this.#download(app, hash, version, signal))
  }

  /** Downloads the ordered version and the last that ran, so that they survive the peers that run the app. */
  keepSpare(app: string, want: Want, signal: AbortSignal, kept: () => void): void {
    const names = [{ hash: want.hash, version: undefined }, ...this.ran(app).slice(0, 1)]
    for (const { hash, version } of names) {
      if (hash === undefined || this.#spares.has(hash) || this.has(hash)) continue
      if (this.#spares.size >= sparesMax) this.#spares.clear()
      this.#spares.add(hash)
      this.#download(app, hash, version, signal).then(kept, (error: unknown) => {
        log('cannot prefetch a spare copy of %s: %s', app, error)
        if (error instanceof VersionMissing) this.#spares.delete(hash)
      })
    }
  }

  /** Downloads the archive of a manifest from the peers that have it in another version. */
  async borrow(manifest: Manifest, signal: AbortSignal): Promise<void> {
    const twin = (await this.#manifests(manifest.app)).find((each) => each.manifest.sha256 === manifest.sha256)
    if (twin) await this.#deps.distribution.getArchive(manifest, this.#finder(manifest.app, twin.hash), signal)
  }

  /** Asks the other peers, because a peer that joined late may store no version. */
  async survey(folder: string): Promise<Survey> {
    const manifests = await this.#manifests(folder)
    const signed = manifests[0]?.manifest.version ?? 0
    const orders = this.#ordersOf(folder)
    const claimed = orders.map(([, { version = 0 }]) => version).filter((each) => each <= signed + unsignedLeadMax)
    const previous = orders.flatMap(([app, { version = 0 }]) => {
      const ran = new Set(this.ran(app).map(({ hash }) => hash))
      const found = manifests.find(({ hash, manifest }) => ran.has(hash) && manifest.version < version)
      return found ? [[app, found.signed] as const] : []
    })
    return { highest: Math.max(signed, ...claimed), previous: Object.fromEntries(previous) }
  }

  /** The verified manifests of a folder that live peers have, the highest version first. */
  async #manifests(folder: string): Promise<StoredVersion[]> {
    const { clock, store, distribution } = this.#deps
    const stored = this.#published(storedKey + folder).flatMap(readVersions)
    const names = [...this.#ordersOf(folder).map(([, want]) => want), ...stored]
    const hashes = new Set(names.flatMap(({ hash }) => (hash === undefined || this.has(hash) ? [] : [hash])))
    const late = new AbortController()
    const cancel = clock.after(surveyMs, () => late.abort())
    const asked = await Promise.all(
      [...hashes].slice(0, 64).map((hash) => {
        const holders = this.#holders(folder, hash)
        const peers = holders.length > 0 ? holders : distribution.hosts()
        return distribution.manifest(hash, peers, 0, late.signal).catch(() => undefined)
      }),
    )
    cancel()
    const all = [...store.versions(folder), ...asked.filter((each) => each?.manifest.app === folder)]
    return (all as StoredVersion[]).sort((a, b) => b.manifest.version - a.manifest.version)
  }

  async #own(app: string): Promise<AppCode> {
    const spec = await findApp(app, join(this.#deps.folder, folderOf(app)))
    return { spec, archive: undefined, identity: `${spec.file} ${await fingerprint(spec.folder)}` }
  }

  async #code(app: string, { manifest, hash }: StoredVersion): Promise<AppCode> {
    const spec = await findApp(app, await this.#deps.store.unpacked(manifest), manifest.version)
    return { spec, archive: manifest.sha256, identity: hash }
  }

  /** @param lowest the lowest acceptable version; undefined: the highest stored one */
  async #download(app: string, hash: string, lowest: number | undefined, signal: AbortSignal): Promise<StoredVersion> {
    const { store, distribution } = this.#deps
    const folder = folderOf(app)
    const stored = await distribution.get(hash, this.#finder(folder, hash), signal, lowest)
    const { app: its, version } = stored.manifest
    if (its !== folder) throw denied(`the manifest must be for app ${folder}, got ${its}`)
    const limit = lowest ?? store.versions(folder)[0]?.manifest.version ?? 0
    if (version < limit)
      throw denied(`version ${version} of ${folder} is older than version ${limit}, which this peer already has`)
    await store.unpacked(stored.manifest)
    await store.keep(stored, lowest)
    signal.throwIfAborted()
    this.publish()
    return stored
  }

  /** Returns a function that lists the peers to ask for a version and throws {@link VersionMissing} on timeout. */
  #finder(folder: string, hash: string): () => readonly string[] {
    const { clock, distribution } = this.#deps
    let seenAt = clock.now()
    let turn = 0
    return () => {
      const holders = this.#holders(folder, hash)
      if (holders.length > 0) seenAt = clock.now()
      const waitedMs = clock.now() - seenAt
      if (waitedMs > missingMs) throw new VersionMissing()
      if (waitedMs < askAnyMs) return holders
      turn++
      return distribution.hosts().filter((_, index) => (index + turn) % 8 === 0)
    }
  }

  #holders(folder: string, hash: string): string[] {
    const { peer } = this.#deps
    const apps = this.#ordersOf(folder).map(([app]) => app)
    return peer.livePeers().filter((other) => {
      if (readVersions(peer.getRemote(other, storedKey + folder)).some((name) => name.hash === hash)) return true
      return apps.some((app) => readStanding(peer.getRemote(other, standingKey + app))?.holds === hash)
    })
  }

  #ordersOf(folder: string): (readonly [string, Want])[] {
    return [...this.#deps.orders.all].filter(([app]) => folderOf(app) === folder).map(([app, { want }]) => [app, want])
  }

  /** The values of a key on the other live peers. */
  #published(key: string): unknown[] {
    const { peer } = this.#deps
    return peer.livePeers().map((other) => peer.getRemote(other, key))
  }
}

function nameOf({ hash, manifest }: StoredVersion): VersionName {
  return { hash, version: manifest.version }
}
