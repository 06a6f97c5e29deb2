import { createHash } from 'node:crypto'
import { mkdir, readdir, readFile, rename, rm, stat, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { systemClock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { createDurableFile, type DurableFile } from '../../common/disk/durable-file.js'
import { checkFormat, currentFormat, writeFileAtomically } from '../../common/disk/stored.js'
import {
  deniedError,
  type Manifest,
  manifestHash,
  maxManifestLength,
  type ManifestVerifier,
  type SignedManifest,
} from './manifest.js'
import { type TempPath, claimsDirName, StoreClaims } from './store-claims.js'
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
const retainedVersionCount = 2

/** What a store needs to know of its host. */
export interface VersionStoreOwner {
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
export class VersionStore {
  readonly #dir: string
  readonly #verifier: ManifestVerifier
  /** By app, the highest version first. Bounded by the number of signed versions. */
  readonly #versions = new Map<string, StoredVersion[]>()
  /** Archives that are being unpacked, each once for all callers. */
  readonly #unpacking = new Map<string, Promise<string>>()
  /** Archives of removed versions that may still run. */
  readonly #obsoleteArchives = new Set<string>()
  readonly #owner: VersionStoreOwner
  readonly #claims: StoreClaims
  #opened: Promise<void> | undefined
  #lastSave: Promise<void> = Promise.resolve()

  constructor(
    dir: string,
    verifier: ManifestVerifier,
    runs: VersionStoreOwner['runs'],
    owner: Partial<VersionStoreOwner> = {},
  ) {
    this.#dir = dir
    this.#verifier = verifier
    this.#claims = new StoreClaims(dir)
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
    return this.#claims.close()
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
    const version = toStoredVersion(manifest, signed as SignedManifest)
    this.#checkVersion(version, lowest)
    return version
  }

  /** Whether a complete archive is in the store. */
  has(sha256: string): Promise<boolean> {
    return exists(this.archivePath(sha256))
  }

  /** Path of an archive, whether it exists or not. */
  archivePath(sha256: string): string {
    return join(this.#dir, 'archives', `${sha256}.tgz`)
  }

  /** Starts to receive an archive. */
  async receive(manifest: Manifest): Promise<ArchiveReceiver> {
    await this.open()
    await this.#claims.claim(manifest.sha256)
    const temp = await this.#claims.createTempPath()
    try {
      const file = await createDurableFile(temp.path, 'wx', 0o600)
      return new ArchiveReceiver(manifest, temp, this.archivePath(manifest.sha256), file)
    } catch (error) {
      await temp[Symbol.asyncDispose]()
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
  save(version: StoredVersion, lowest?: number): Promise<void> {
    const saving = this.#lastSave.then(() => this.#save(version, lowest))
    this.#lastSave = saving.catch(() => undefined)
    return saving
  }

  /** Resolves to the folder of a version. Unpacks the archive if necessary. */
  ensureUnpacked({ sha256, ...rest }: Manifest): Promise<string> {
    const dir = this.#unpackedPath(sha256)
    let unpacking = this.#unpacking.get(sha256)
    if (!unpacking) {
      unpacking = this.#unpack({ sha256, ...rest }, dir).finally(() => this.#unpacking.delete(sha256))
      this.#unpacking.set(sha256, unpacking)
    }
    return unpacking
  }

  async #save(added: StoredVersion, lowest: number | undefined): Promise<void> {
    const { app, version } = added.manifest
    if (this.find(added.hash)) return
    this.#checkVersion(added, lowest)
    const dir = join(this.#dir, 'manifests', app)
    await mkdir(dir, { recursive: true, mode: 0o700 })
    const text = JSON.stringify({ ...currentFormat('manifest'), ...added.signed })
    await writeFileAtomically(join(dir, `${version}.json`), text, { isShared: true })
    this.#add(added)
    const older = this.versions(app).slice(retainedVersionCount)
    const removed = older.filter((each) => each !== added && !this.#owner.needs(each.hash))
    this.#versions.set(
      app,
      this.versions(app).filter((each) => !removed.includes(each)),
    )
    for (const { manifest } of removed) {
      await rm(join(dir, `${manifest.version}.json`), { force: true })
      this.#obsoleteArchives.add(manifest.sha256)
    }
    await this.#removeObsoleteArchives()
  }

  #checkVersion({ manifest, hash }: StoredVersion, lowest: number | undefined): void {
    const { app, version } = manifest
    const limit = lowest ?? this.versions(app)[0]?.manifest.version ?? 0
    if (version < limit) {
      const rule = `version of ${app} must be at least ${limit}, got ${version}`
      throw deniedError(`${rule}: to return to an older version, deploy with --rollback`)
    }
    if (this.versions(app).some((each) => each.manifest.version === version && each.hash !== hash)) {
      throw deniedError(`version ${version} of ${app} already exists with different contents: deploy a higher version`)
    }
  }

  /** Removes archives and folders of removed versions that no longer run, unless another host claims them. */
  async #removeObsoleteArchives(): Promise<void> {
    for (const sha256 of this.#obsoleteArchives) {
      if (this.#isReferenced(sha256)) this.#obsoleteArchives.delete(sha256)
      else if (!this.#owner.runs(sha256) && !this.#unpacking.has(sha256)) {
        this.#obsoleteArchives.delete(sha256)
        await this.#claims.release(sha256)
        if ((await this.#claims.sweep()).has(sha256)) continue
        await rm(this.archivePath(sha256), { force: true })
        await rm(this.#unpackedPath(sha256), { recursive: true, force: true })
      }
    }
  }

  #isReferenced(sha256: string): boolean {
    return this.all.some(({ manifest }) => manifest.sha256 === sha256)
  }

  #unpackedPath(sha256: string): string {
    return join(this.#dir, 'trees', sha256)
  }

  async #unpack(manifest: Manifest, dir: string): Promise<string> {
    await this.#claims.claim(manifest.sha256)
    if (await exists(dir)) return dir
    await using temp = await this.#claims.createTempPath()
    await unpack(this.archivePath(manifest.sha256), temp.path, manifest)
    await rename(temp.path, dir).catch(async (error: unknown) => {
      // another host may have unpacked the same archive meanwhile
      if (!(await exists(dir))) throw error
    })
    return dir
  }

  async #open(): Promise<void> {
    const format = join(this.#dir, 'format.json')
    const content = await readJsonFile(format)
    checkFormat('app store', format, content)
    for (const name of ['archives', 'trees', 'manifests', 'incoming']) {
      await mkdir(join(this.#dir, name), { recursive: true, mode: 0o700 })
    }
    if (content === undefined)
      await writeFileAtomically(format, JSON.stringify(currentFormat('app store')), { isShared: true })
    // without this file, a package.json above the store would decide the module type of the apps
    const moduleType = join(this.#dir, 'trees', 'package.json')
    if ((await readJsonFile(moduleType)) === undefined) await writeFile(moduleType, '{}\n')
    // A host claims an archive before it writes it, so each of these has its claim or manifest by now.
    const [archives, trees] = await Promise.all([
      readdir(join(this.#dir, 'archives')),
      readdir(join(this.#dir, 'trees')),
    ])
    const isEarlierHostStoring = await this.#claims.sweepIncoming()
    const referenced = await this.#claims.sweep()
    const manifests = join(this.#dir, 'manifests')
    for (const app of await readdir(manifests, { withFileTypes: true })) {
      if (!app.isDirectory() || app.name === claimsDirName) continue
      for (const name of await readdir(join(manifests, app.name))) {
        if (name.endsWith('.json')) referenced.add(await this.#load(join(manifests, app.name, name)))
      }
    }
    if (!isEarlierHostStoring) await this.#removeUnreferenced({ archives, trees }, referenced)
  }

  /** Removes archives and folders that no manifest or claim names. Manifests count even if their key is not trusted. */
  async #removeUnreferenced(found: Record<string, readonly string[]>, referenced: ReadonlySet<string>): Promise<void> {
    for (const [kind, names] of Object.entries(found)) {
      for (const name of names) {
        if (name === 'package.json' || referenced.has(name.replace(/\.tgz$/, ''))) continue
        await rm(join(this.#dir, kind, name), { recursive: true, force: true })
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
    const signed = await readJsonFile(path)
    checkFormat('manifest', path, signed)
    try {
      sha256 = String((JSON.parse((signed as SignedManifest).text) as { sha256?: unknown }).sha256)
      const manifest = this.#verifier.check(signed, 0)
      await this.#claims.claim(manifest.sha256)
      if (await this.has(manifest.sha256)) this.#add(toStoredVersion(manifest, signed as SignedManifest))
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
async function readJsonFile(path: string): Promise<unknown> {
  try {
    if ((await stat(path)).size > 2 * maxManifestLength) throw new Error('too large')
    return JSON.parse(await readFile(path, 'utf8'))
  } catch (error) {
    log('ignoring %s: %s', path, error)
    return undefined
  }
}

function toStoredVersion(manifest: Manifest, { text, signature }: SignedManifest): StoredVersion {
  const signed = { text, signature }
  return { manifest, signed, hash: manifestHash(signed) }
}

/** Receives an archive. The file gets its name only if size and hash are those of the manifest. */
export class ArchiveReceiver {
  readonly #manifest: Manifest
  readonly #temp: TempPath
  readonly #path: string
  readonly #file: DurableFile
  readonly #hash = createHash('sha256')
  /** Bytes received. */
  bytes = 0
  /** Whether more bytes have arrived than the manifest says. */
  isTooLong = false

  constructor(manifest: Manifest, temp: TempPath, path: string, file: DurableFile) {
    this.#manifest = manifest
    this.#temp = temp
    this.#path = path
    this.#file = file
  }

  /** @throws TelepathineError `ERR_DENIED` if the archive is larger than the manifest says */
  async write(chunk: Uint8Array): Promise<void> {
    this.bytes += chunk.length
    this.isTooLong = this.bytes > this.#manifest.bytes
    if (this.isTooLong) throw deniedError('the archive is larger than its manifest says')
    this.#hash.update(chunk)
    await this.#file.writeFile(chunk)
  }

  /** @throws TelepathineError `ERR_DENIED` if size or hash differ from the manifest */
  async finish(): Promise<void> {
    if (this.bytes !== this.#manifest.bytes || this.#hash.digest('hex') !== this.#manifest.sha256) {
      throw deniedError('the archive must match its signed manifest: it was modified or truncated in transit')
    }
    await this.#file.sync()
    await this.#file.close()
    await rename(this.#temp.path, this.#path)
  }

  /** Removes an unfinished archive. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.#file.close().catch(() => undefined)
    await this.#temp[Symbol.asyncDispose]()
  }
}
