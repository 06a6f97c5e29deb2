import { copyFile, mkdir, readdir, readFile, realpath, stat } from 'node:fs/promises'
import { basename, dirname, join, posix, sep } from 'node:path'
import { readTextFile } from '../../common/disk/text-files.js'
import { TelepathineError } from '../../common/errors.js'
import { pathError } from '../../files/name.js'
import { archiveLimits } from './manifest.js'
import { type KeyScanner, excludedNamePattern } from './secrets.js'

/** Matches the internal files and directories that package managers and build tools keep in `node_modules`. */
const toolingFilePattern = /^\.(pnpm.*|store|cache|vite.*|ignored|package-lock\.json|modules\.yaml|yarn-.*)$/

/** Describes the staged copy of an app. */
export interface StagedApp {
  /** The sorted paths of the copied files. */
  readonly files: readonly string[]
  /** The sorted paths of the directories that are empty in the copy. */
  readonly emptyDirs: readonly string[]
  /** The excluded paths, such as possible secrets and `node_modules/.bin`. */
  readonly leftOut: readonly string[]
  readonly bytes: number
}

/**
 * Copies an app's directory, including `node_modules`, and replaces symlinks with their targets.
 *
 * pnpm keeps a package's dependencies next to that package in its store. In the copy, those dependencies are placed in
 * the package's own `node_modules` instead. Declared dependencies that are installed in an ancestor directory are
 * copied too.
 *
 * @param hasKey detects files that contain the signing key, which are excluded
 * @throws TelepathineError `ERR_VALUE` if a file can't be copied, or `ERR_TOO_LARGE`
 */
export async function stageApp(dir: string, to: string, signal?: AbortSignal, hasKey?: KeyScanner): Promise<StagedApp> {
  const copier = new AppCopier(to, signal, hasKey)
  await copier.copyPackage(await realpath(dir), '', new Map())
  const { files, emptyDirs, leftOut, bytes } = copier
  return { files: files.sort(), emptyDirs: emptyDirs.sort(), leftOut: leftOut.sort(), bytes }
}

/**
 * The packages that can be imported from a directory in the staged copy. Maps each package name to the real path of the
 * original package.
 */
type ResolvedPackages = ReadonlyMap<string, string>

class AppCopier {
  readonly files: string[] = []
  readonly leftOut: string[] = []
  readonly emptyDirs: string[] = []
  bytes = 0
  readonly #containsSigningKey: KeyScanner | undefined
  readonly #targetDir: string
  readonly #signal: AbortSignal | undefined

  constructor(to: string, signal: AbortSignal | undefined, hasKey: KeyScanner | undefined) {
    this.#containsSigningKey = hasKey
    this.#targetDir = to
    this.#signal = signal
  }

  /** Copies a package, and any of its dependencies that can't already be resolved from its location in the copy. */
  async copyPackage(from: string, path: string, found: ResolvedPackages): Promise<void> {
    await this.#copyDir(from, path, [from], { isPackage: true })
    const needed = await findDependencies(from)
    if (path === '') await hoistDependencies(needed, from)
    await this.#copySingleFileModules(join(from, 'node_modules'), posix.join(path, 'node_modules'))
    const here = new Map(found)
    const missing = [...needed].filter(([name, real]) => found.get(name) !== real)
    for (const [name, real] of missing) here.set(name, real)
    for (const [name, real] of missing) await this.copyPackage(real, posix.join(path, 'node_modules', name), here)
  }

  /** Copies the files located directly in `node_modules`, because they can be imported like packages. */
  async #copySingleFileModules(modules: string, path: string): Promise<void> {
    for (const name of await readdir(modules).catch(() => [])) {
      const stats = await stat(join(modules, name)).catch(() => undefined)
      // Exclude `.bin`. Its symlinks would be replaced by copies of the scripts, which would break their relative
      // imports.
      if (name === '.bin' || excludedNamePattern.test(name) || !stats) this.leftOut.push(`${path}/${name}`)
      else if (stats.isFile() && !toolingFilePattern.test(name))
        await this.#copyFile(join(modules, name), `${path}/${name}`, stats.size)
    }
  }

  /**
   * Copies a directory recursively.
   *
   * @param above the real paths of the enclosing directories, used to detect symlink cycles
   */
  async #copyDir(from: string, path: string, above: readonly string[], { isPackage = false } = {}): Promise<void> {
    const before = this.files.length + this.emptyDirs.length
    for (const name of await readdir(from)) {
      if (isPackage && name === 'node_modules') continue
      const inner = path === '' ? name : `${path}/${name}`
      if (excludedNamePattern.test(name)) {
        this.leftOut.push(inner)
        continue
      }
      const real = await realpath(join(from, name)).catch(() => {
        const issue = name.includes('\uFFFD') ? 'has a name that is not UTF-8' : 'is a broken link'
        throw new TelepathineError('ERR_VALUE', `${inner} ${issue}: it cannot be packed`)
      })
      const stats = await stat(real)
      if (stats.isDirectory()) {
        if (above.includes(real)) {
          throw new TelepathineError(
            'ERR_VALUE',
            `${inner} is a link to one of its parent directories: it cannot be packed`,
          )
        }
        await this.#copyDir(real, inner, [...above, real])
      } else if (stats.isFile()) {
        await this.#copyFile(real, inner, stats.size)
      } else {
        throw new TelepathineError('ERR_VALUE', `${inner} is neither a file nor a directory: it cannot be packed`)
      }
    }
    if (isPackage || this.files.length + this.emptyDirs.length > before) return
    if ((pathError(path) ?? archivePathError(`${path}/`)) !== undefined) return void this.leftOut.push(path)
    this.emptyDirs.push(path)
    await mkdir(join(this.#targetDir, path), { recursive: true })
  }

  async #copyFile(real: string, path: string, size: number): Promise<void> {
    this.#signal?.throwIfAborted()
    const issue = pathError(path) ?? archivePathError(path)
    if (issue !== undefined) throw new TelepathineError('ERR_VALUE', `${path} ${issue}: it cannot be packed`)
    const isSearched = this.#containsSigningKey !== undefined && size < archiveLimits.unpackedBytes
    if (isSearched && this.#containsSigningKey(await readFile(real))) return void this.leftOut.push(path)
    this.bytes += size
    this.files.push(path)
    if (this.bytes > archiveLimits.unpackedBytes || this.files.length > archiveLimits.files) {
      const rule = `at most ${archiveLimits.files} files and ${archiveLimits.unpackedBytes} bytes`
      throw new TelepathineError('ERR_TOO_LARGE', `the app must have ${rule}`)
    }
    await mkdir(dirname(join(this.#targetDir, path)), { recursive: true })
    await copyFile(real, join(this.#targetDir, path))
  }
}

/**
 * Returns an error message if a path can't be archived, because the tar reader truncates long paths that contain a line
 * break. Otherwise, returns undefined.
 */
function archivePathError(path: string): string | undefined {
  const isCutOff = path.includes('\n') && Buffer.byteLength(path) >= 100
  return isCutOff ? 'contains a line break and is 100 bytes or longer' : undefined
}

/**
 * Finds a package's dependencies: the contents of its `node_modules`, its siblings if it is in a pnpm store, and the
 * dependencies declared in its package.json.
 */
async function findDependencies(dir: string): Promise<Map<string, string>> {
  const own = await listPackages(join(dir, 'node_modules'))
  const above = dirname(dir)
  const parent = basename(above).startsWith('@') ? dirname(above) : above
  const isStored = basename(parent) === 'node_modules' && parent.split(sep).includes('.pnpm')
  const siblings = isStored ? await listPackages(parent) : new Map<string, string>()
  for (const [name, real] of siblings) if (real !== dir && !own.has(name)) own.set(name, real)
  for (const name of await readDeclaredDependencies(dir)) {
    const real = own.has(name) ? undefined : await findPackageInAncestors(dir, name)
    if (real !== undefined && real !== dir) own.set(name, real)
  }
  return own
}

/**
 * For each package that is installed outside the app's directory, adds its transitive dependencies to `packages`.
 * Hoisting the dependencies to the top level means that each is copied only once.
 */
async function hoistDependencies(packages: Map<string, string>, app: string): Promise<void> {
  for (const real of packages.values()) {
    if (real.startsWith(app + sep)) continue
    for (const [name, inner] of await findDependencies(real)) {
      if (!packages.has(name) && !inner.startsWith(real + sep)) packages.set(name, inner)
    }
  }
}

async function readDeclaredDependencies(dir: string): Promise<string[]> {
  try {
    const text = await readTextFile(join(dir, 'package.json'))
    const { dependencies, optionalDependencies, peerDependencies } = JSON.parse(text) as Record<string, object>
    const names = Object.keys({ ...dependencies, ...optionalDependencies, ...peerDependencies })
    return names.filter((name) => /^(@[\w.-]+\/)?[\w-][\w.-]*$/.test(name))
  } catch {
    // A directory without a readable package.json has no declared dependencies.
    return []
  }
}

/** Returns a package's real path by searching the `node_modules` of each ancestor of `dir`, as Node.js does. */
async function findPackageInAncestors(dir: string, name: string): Promise<string | undefined> {
  const above = dirname(dir)
  if (above === dir) return undefined
  const real = await realpath(join(above, 'node_modules', name)).catch(() => undefined)
  return real !== undefined && (await stat(real)).isDirectory() ? real : findPackageInAncestors(above, name)
}

async function listPackages(modules: string): Promise<Map<string, string>> {
  const packages = new Map<string, string>()
  for (const name of await readdir(modules).catch(() => [])) {
    if (name === '.bin' || toolingFilePattern.test(name) || excludedNamePattern.test(name)) continue
    const inner = name.startsWith('@') ? await readdir(join(modules, name)) : undefined
    for (const each of inner?.map((last) => `${name}/${last}`) ?? [name]) {
      const real = await realpath(join(modules, each)).catch(() => undefined)
      // Skip broken symlinks and plain files, which aren't packages in the original directory either.
      if (real !== undefined && (await stat(real)).isDirectory()) packages.set(each, real)
    }
  }
  return packages
}
