import { createHash } from 'node:crypto'
import { mkdir, readdir, readFile, rename, rm, stat, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { systemClock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { createDurable, type DurableFile } from '../../common/disk/durable-file.js'
import { checkFormat, formatOf, writeWhole } from '../../common/disk/stored.js'
import {
  denied,
  type Manifest,
  manifestHash,
  manifestLengthMax,
  type ManifestVerifier,
  type SignedManifest,
} from './manifest.js'
import { type Aside, claimsFolder, Tenancy } from './tenancy.js'
import { unpack } from './unpack.js'

const log = createDebug('telepathine:apps')

/** A version of an app folder in the store. */
export interface StoredVersion {
  readonly manifest: Manifest
  readonly signed: SignedManifest
  /** Hash of the manifest. */
  readonly hash: string
}

/** The latest versions of each app are kept even if no order needs them. */
const versionsKept = 2

/** What a store needs to know of its host. */
export interface StoreOwner {
  /** Whether an app from this archive runs. */
  runs(sha256: string): boolean
  /** Whether the version with this manifest must be kept. */
  needs(hash: string): boolean
  /** Unix time in milliseconds. */
  now(): number
}

/**
 * The deployed apps of a peer on disk. Archives and unpacked folders are named by the hash of the archive, manifests by
 * app and version.
 *
 * Files are written aside and renamed when they are complete and verified. Manifests are verified again when the store
 * opens, so a removed deploy key takes effect for stored versions as well. Several hosts may share the folder: each
 * claims the archives that it stores or runs; see {@link Tenancy}.
 */
export class Store {
  readonly #folder: string
  readonly #verifier: ManifestVerifier
  /** By app, the highest version first. Bounded by the number of signed versions. */
  readonly #versions = new Map<string, StoredVersion[]>()
  /** Archives that are being unpacked, each once for all callers. */
  readonly #unpacking = new Map<string, Promise<string>>()
  /** Archives of removed versions that may still run. */
  readonly #outdated = new Set<string>()
  readonly #owner: StoreOwner
  readonly #tenancy: Tenancy
  #opened: Promise<void> | undefined
  #keeping: Promise<void> = Promise.resolve()

  constructor(folder: string, verifier: ManifestVerifier, runs: StoreOwner['runs'], owner: Partial<StoreOwner> = {}) {
    this.#folder = folder
    this.#verifier = verifier
    this.#tenancy = new Tenancy(folder)
    this.#owner = { runs, needs: () => false, now: () => systemClock.wall(), ...owner }
  }

  /**
   * Reads the store from disk.
   *
   * @throws TelepathineError `ERR_OPTION` (by rejection) for a store of a later release, which stays unchanged
   */
  open(): Promise<void> {
    return (this.#opened ??= this.#open())
  }

  /** Lets other hosts remove the versions that only this one has needed. */
  close(): Promise<void> {
    return this.#tenancy.close()
  }

  /** The stored versions of an app, the highest first. */
  versions(app: string): readonly StoredVersion[] {
    return this.#versions.get(app) ?? []
  }

  /** The stored versions of all apps. */
  get all(): readonly StoredVersion[] {
    return [...this.#versions.values()].flat()
  }

  /** Finds a version by the hash of its manifest. */
  find(hash: string): StoredVersion | undefined {
    return this.all.find((version) => version.hash === hash)
  }

  /**
   * Reads a manifest. Verifies that it is signed, for this cluster, and no older than the stored versions.
   *
   * @param lowest the lowest acceptable version, if older ones are wanted
   * @throws TelepathineError `ERR_DENIED`
   */
  verify(signed: unknown, lowest?: number): StoredVersion {
    const manifest = this.#verifier.check(signed, this.#owner.now())
    const version = versionOf(manifest, signed as SignedManifest)
    this.#checkVersion(version, lowest)
    return version
  }

  /** Whether a complete archive is in the store. */
  has(sha256: string): Promise<boolean> {
    return exists(this.archivePath(sha256))
  }

  /** Path of an archive, whether it exists or not. */
  archivePath(sha256: string): string {
    return join(this.#folder, 'archives', `${sha256}.tgz`)
  }

  /** Starts to receive an archive. */
  async receive(manifest: Manifest): Promise<Receiver> {
    await this.open()
    await this.#tenancy.claim(manifest.sha256)
    const aside = await this.#tenancy.aside()
    try {
      const file = await createDurable(aside.path, 'wx', 0o600)
      return new Receiver(manifest, aside, this.archivePath(manifest.sha256), file)
    } catch (error) {
      await aside[Symbol.asyncDispose]()
      throw error
    }
  }

  /**
   * Stores a version whose archive is in the store. Removes the versions of its app that are neither needed nor among
   * the last two. One that still runs is removed with the next call.
   *
   * @param lowest as for {@link Store.verify}
   * @throws TelepathineError `ERR_DENIED` if a later version was stored in the meantime
   */
  keep(version: StoredVersion, lowest?: number): Promise<void> {
    const keeping = this.#keeping.then(() => this.#keep(version, lowest))
    this.#keeping = keeping.catch(() => undefined)
    return keeping
  }

  /** Resolves to the folder of a version. Unpacks the archive if necessary. */
  unpacked({ sha256, ...rest }: Manifest): Promise<string> {
    const folder = this.#tree(sha256)
    let unpacking = this.#unpacking.get(sha256)
    if (!unpacking) {
      unpacking = this.#unpack({ sha256, ...rest }, folder).finally(() => this.#unpacking.delete(sha256))
      this.#unpacking.set(sha256, unpacking)
    }
    return unpacking
  }

  async #keep(added: StoredVersion, lowest: number | undefined): Promise<void> {
    const { app, version } = added.manifest
    if (this.find(added.hash)) return
    this.#checkVersion(added, lowest)
    const folder = join(this.#folder, 'manifests', app)
    await mkdir(folder, { recursive: true, mode: 0o700 })
    const text = JSON.stringify({ ...formatOf('manifest'), ...added.signed })
    await writeWhole(join(folder, `${version}.json`), text, { isShared: true })
    this.#add(added)
    const older = this.versions(app).slice(versionsKept)
    const removed = older.filter((each) => each !== added && !this.#owner.needs(each.hash))
    this.#versions.set(
      app,
      this.versions(app).filter((each) => !removed.includes(each)),
    )
    for (const { manifest } of removed) {
      await rm(join(folder, `${manifest.version}.json`), { force: true })
      this.#outdated.add(manifest.sha256)
    }
    await this.#removeOutdated()
  }

  #checkVersion({ manifest, hash }: StoredVersion, lowest: number | undefined): void {
    const { app, version } = manifest
    const limit = lowest ?? this.versions(app)[0]?.manifest.version ?? 0
    if (version < limit) {
      const rule = `version of ${app} must be at least ${limit}, got ${version}`
      throw denied(`${rule}: to return to an older version, deploy with --rollback`)
    }
    if (this.versions(app).some((each) => each.manifest.version === version && each.hash !== hash)) {
      throw denied(`version ${version} of ${app} already exists with different contents: deploy a higher version`)
    }
  }

  /** Removes archives and folders of removed versions that no longer run, unless another host claims them. */
  async #removeOutdated(): Promise<void> {
    for (const sha256 of this.#outdated) {
      if (this.#isKept(sha256)) this.#outdated.delete(sha256)
      else if (!this.#owner.runs(sha256) && !this.#unpacking.has(sha256)) {
        this.#outdated.delete(sha256)
        await this.#tenancy.release(sha256)
        if ((await this.#tenancy.sweep()).has(sha256)) continue
        await rm(this.archivePath(sha256), { force: true })
        await rm(this.#tree(sha256), { recursive: true, force: true })
      }
    }
  }

  #isKept(sha256: string): boolean {
    return this.all.some(({ manifest }) => manifest.sha256 === sha256)
  }

  #tree(sha256: string): string {
    return join(this.#folder, 'trees', sha256)
  }

  async #unpack(manifest: Manifest, folder: string): Promise<string> {
    await this.#tenancy.claim(manifest.sha256)
    if (await exists(folder)) return folder
    await using aside = await this.#tenancy.aside()
    await unpack(this.archivePath(manifest.sha256), aside.path, manifest)
    await rename(aside.path, folder).catch(async (error: unknown) => {
      // another host may have unpacked the same archive meanwhile
      if (!(await exists(folder))) throw error
    })
    return folder
  }

  async #open(): Promise<void> {
    const format = join(this.#folder, 'format.json')
    const content = await contentOf(format)
    checkFormat('app store', format, content)
    for (const name of ['archives', 'trees', 'manifests', 'incoming']) {
      await mkdir(join(this.#folder, name), { recursive: true, mode: 0o700 })
    }
    if (content === undefined) await writeWhole(format, JSON.stringify(formatOf('app store')), { isShared: true })
    // without this file, a package.json above the store would decide the module type of the apps
    const moduleType = join(this.#folder, 'trees', 'package.json')
    if ((await contentOf(moduleType)) === undefined) await writeFile(moduleType, '{}\n')
    // A host claims an archive before it writes it, so each of these has its claim or manifest by now.
    const [archives, trees] = await Promise.all([
      readdir(join(this.#folder, 'archives')),
      readdir(join(this.#folder, 'trees')),
    ])
    const isEarlierHostStoring = await this.#tenancy.sweepIncoming()
    const named = await this.#tenancy.sweep()
    const manifests = join(this.#folder, 'manifests')
    for (const app of await readdir(manifests, { withFileTypes: true })) {
      if (!app.isDirectory() || app.name === claimsFolder) continue
      for (const name of await readdir(join(manifests, app.name))) {
        if (name.endsWith('.json')) named.add(await this.#load(join(manifests, app.name, name)))
      }
    }
    if (!isEarlierHostStoring) await this.#removeUnnamed({ archives, trees }, named)
  }

  /** Removes archives and folders that no manifest or claim names. Manifests count even if their key is not trusted. */
  async #removeUnnamed(found: Record<string, readonly string[]>, named: ReadonlySet<string>): Promise<void> {
    for (const [kind, names] of Object.entries(found)) {
      for (const name of names) {
        if (name === 'package.json' || named.has(name.replace(/\.tgz$/, ''))) continue
        await rm(join(this.#folder, kind, name), { recursive: true, force: true })
      }
    }
  }

  /**
   * Loads a stored manifest. Resolves to the hash of its archive, even if the manifest is not trusted.
   *
   * @throws TelepathineError `ERR_OPTION` for a manifest of a later release
   */
  async #load(path: string): Promise<string> {
    let sha256 = ''
    const signed = await contentOf(path)
    checkFormat('manifest', path, signed)
    try {
      sha256 = String((JSON.parse((signed as SignedManifest).text) as { sha256?: unknown }).sha256)
      const manifest = this.#verifier.check(signed, 0)
      await this.#tenancy.claim(manifest.sha256)
      if (await this.has(manifest.sha256)) this.#add(versionOf(manifest, signed as SignedManifest))
    } catch (error) {
      log('ignoring %s: %s', path, error)
    }
    return sha256
  }

  #add(version: StoredVersion): void {
    const { app } = version.manifest
    const all = [version, ...this.versions(app)].sort((a, b) => b.manifest.version - a.manifest.version)
    this.#versions.set(app, all)
  }
}

async function exists(path: string): Promise<boolean> {
  return (await stat(path).catch(() => undefined)) !== undefined
}

/** The parsed content of a small JSON file; undefined if it is missing or damaged. */
async function contentOf(path: string): Promise<unknown> {
  try {
    if ((await stat(path)).size > 2 * manifestLengthMax) throw new Error('too large')
    return JSON.parse(await readFile(path, 'utf8'))
  } catch (error) {
    log('ignoring %s: %s', path, error)
    return undefined
  }
}

function versionOf(manifest: Manifest, { text, signature }: SignedManifest): StoredVersion {
  const signed = { text, signature }
  return { manifest, signed, hash: manifestHash(signed) }
}

/** Receives an archive. The file gets its name only if size and hash are those of the manifest. */
export class Receiver {
  readonly #manifest: Manifest
  readonly #aside: Aside
  readonly #path: string
  readonly #file: DurableFile
  readonly #hash = createHash('sha256')
  /** Bytes received. */
  bytes = 0
  /** Whether more bytes have arrived than the manifest says. */
  isTooLong = false

  constructor(manifest: Manifest, aside: Aside, path: string, file: DurableFile) {
    this.#manifest = manifest
    this.#aside = aside
    this.#path = path
    this.#file = file
  }

  /** @throws TelepathineError `ERR_DENIED` if the archive is larger than the manifest says */
  async write(chunk: Uint8Array): Promise<void> {
    this.bytes += chunk.length
    this.isTooLong = this.bytes > this.#manifest.bytes
    if (this.isTooLong) throw denied('the archive is larger than its manifest says')
    this.#hash.update(chunk)
    await this.#file.writeFile(chunk)
  }

  /** @throws TelepathineError `ERR_DENIED` if size or hash differ from the manifest */
  async finish(): Promise<void> {
    if (this.bytes !== this.#manifest.bytes || this.#hash.digest('hex') !== this.#manifest.sha256) {
      throw denied('the archive must match its signed manifest: it was modified or truncated in transit')
    }
    await this.#file.sync()
    await this.#file.close()
    await rename(this.#aside.path, this.#path)
  }

  /** Removes an unfinished archive. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.#file.close().catch(() => undefined)
    await this.#aside[Symbol.asyncDispose]()
  }
}
