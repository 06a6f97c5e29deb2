import { copyFile, mkdir, readdir, readFile, realpath, stat } from 'node:fs/promises'
import { basename, dirname, join, posix, sep } from 'node:path'
import { TelepathineError } from '../../common/errors.js'
import { pathFault } from '../../files/name.js'
import { archiveLimits } from './manifest.js'
import { type KeySearch, secretName } from './secrets.js'

/** What package managers and build tools keep in `node_modules` for themselves. */
const toolState = /^\.(pnpm.*|store|cache|vite.*|ignored|package-lock\.json|modules\.yaml|yarn-.*)$/

/** Contents of a copy. */
export interface Staged {
  /** Paths of the files, sorted. */
  readonly files: readonly string[]
  /** Paths of the folders that are empty in the copy, sorted. */
  readonly emptyFolders: readonly string[]
  /** Paths that were left out: possible secrets, and links to programs of packages. */
  readonly leftOut: readonly string[]
  readonly bytes: number
}

/**
 * Copies an app's folder with `node_modules`, and replaces links by their targets. pnpm links to packages in a store,
 * where each finds its dependencies beside it. In the copy they move to the package's own `node_modules`. Declared
 * dependencies that lie above the folder move into it.
 *
 * @param hasKey finds the files that contain the signing key; they are left out
 * @throws TelepathineError `ERR_VALUE` for files that cannot be copied, `ERR_TOO_LARGE`
 */
export async function stage(folder: string, to: string, signal?: AbortSignal, hasKey?: KeySearch): Promise<Staged> {
  const staging = new Staging(to, signal, hasKey)
  await staging.packageAt(await realpath(folder), '', new Map())
  const { files, emptyFolders, leftOut, bytes } = staging
  return { files: files.sort(), emptyFolders: emptyFolders.sort(), leftOut: leftOut.sort(), bytes }
}

/** Real paths of the packages that a folder of the copy can import, by name. */
type Found = ReadonlyMap<string, string>

class Staging {
  readonly files: string[] = []
  readonly leftOut: string[] = []
  readonly emptyFolders: string[] = []
  bytes = 0
  readonly #hasKey: KeySearch | undefined
  readonly #to: string
  readonly #signal: AbortSignal | undefined

  constructor(to: string, signal: AbortSignal | undefined, hasKey: KeySearch | undefined) {
    this.#hasKey = hasKey
    this.#to = to
    this.#signal = signal
  }

  /** Copies a package, and those of its dependencies that cannot yet be `found` from its place in the copy. */
  async packageAt(from: string, path: string, found: Found): Promise<void> {
    await this.#folder(from, path, [from], { isPackage: true })
    const needed = await dependenciesOf(from)
    if (path === '') await hoist(needed, from)
    await this.#besidePackages(join(from, 'node_modules'), posix.join(path, 'node_modules'))
    const here = new Map(found)
    const missing = [...needed].filter(([name, real]) => found.get(name) !== real)
    for (const [name, real] of missing) here.set(name, real)
    for (const [name, real] of missing) await this.packageAt(real, posix.join(path, 'node_modules', name), here)
  }

  /** Copies the single files in a `node_modules`, which can be imported like packages. */
  async #besidePackages(modules: string, path: string): Promise<void> {
    for (const name of await readdir(modules).catch(() => [])) {
      const what = await stat(join(modules, name)).catch(() => undefined)
      // the links in .bin would become copies, whose relative imports fail
      if (name === '.bin' || secretName.test(name) || !what) this.leftOut.push(`${path}/${name}`)
      else if (what.isFile() && !toolState.test(name))
        await this.#file(join(modules, name), `${path}/${name}`, what.size)
    }
  }

  /** @param above real paths of the folders around this one; following a link to one of them would never end */
  async #folder(from: string, path: string, above: readonly string[], { isPackage = false } = {}): Promise<void> {
    const before = this.files.length + this.emptyFolders.length
    for (const name of await readdir(from)) {
      if (isPackage && name === 'node_modules') continue
      const inner = path === '' ? name : `${path}/${name}`
      if (secretName.test(name)) {
        this.leftOut.push(inner)
        continue
      }
      const real = await realpath(join(from, name)).catch(() => {
        const fault = name.includes('\uFFFD') ? 'has a name that is not UTF-8' : 'is a broken link'
        throw new TelepathineError('ERR_VALUE', `${inner} ${fault}: it cannot be packed`)
      })
      const what = await stat(real)
      if (what.isDirectory()) {
        if (above.includes(real)) {
          throw new TelepathineError(
            'ERR_VALUE',
            `${inner} is a link to one of its parent directories: it cannot be packed`,
          )
        }
        await this.#folder(real, inner, [...above, real])
      } else if (what.isFile()) {
        await this.#file(real, inner, what.size)
      } else {
        throw new TelepathineError('ERR_VALUE', `${inner} is neither a file nor a directory: it cannot be packed`)
      }
    }
    if (isPackage || this.files.length + this.emptyFolders.length > before) return
    if ((pathFault(path) ?? archiveFault(`${path}/`)) !== undefined) return void this.leftOut.push(path)
    this.emptyFolders.push(path)
    await mkdir(join(this.#to, path), { recursive: true })
  }

  async #file(real: string, path: string, size: number): Promise<void> {
    this.#signal?.throwIfAborted()
    const fault = pathFault(path) ?? archiveFault(path)
    if (fault !== undefined) throw new TelepathineError('ERR_VALUE', `${path} ${fault}: it cannot be packed`)
    const isSearched = this.#hasKey !== undefined && size < archiveLimits.unpackedBytes
    if (isSearched && this.#hasKey(await readFile(real))) return void this.leftOut.push(path)
    this.bytes += size
    this.files.push(path)
    if (this.bytes > archiveLimits.unpackedBytes || this.files.length > archiveLimits.files) {
      const rule = `at most ${archiveLimits.files} files and ${archiveLimits.unpackedBytes} bytes`
      throw new TelepathineError('ERR_TOO_LARGE', `the app must have ${rule}`)
    }
    await mkdir(dirname(join(this.#to, path)), { recursive: true })
    await copyFile(real, join(this.#to, path))
  }
}

/** The tar reader cuts off long paths with a line break. */
function archiveFault(path: string): string | undefined {
  const isCutOff = path.includes('\n') && Buffer.byteLength(path) >= 100
  return isCutOff ? 'contains a line break and is 100 bytes or longer' : undefined
}

/** The packages in the `node_modules` of a package, in a pnpm store those beside it, and those that it declares. */
async function dependenciesOf(folder: string): Promise<Map<string, string>> {
  const own = await packagesIn(join(folder, 'node_modules'))
  const above = dirname(folder)
  const parent = basename(above).startsWith('@') ? dirname(above) : above
  const isStored = basename(parent) === 'node_modules' && parent.split(sep).includes('.pnpm')
  const beside = isStored ? await packagesIn(parent) : new Map<string, string>()
  for (const [name, real] of beside) if (real !== folder && !own.has(name)) own.set(name, real)
  for (const name of await declaredBy(folder)) {
    const real = own.has(name) ? undefined : await packageAbove(folder, name)
    if (real !== undefined && real !== folder) own.set(name, real)
  }
  return own
}

/** Adds what the packages from outside an app need in turn, so that the copy has each of them once. */
async function hoist(packages: Map<string, string>, app: string): Promise<void> {
  for (const real of packages.values()) {
    if (real.startsWith(app + sep)) continue
    for (const [name, inner] of await dependenciesOf(real)) {
      if (!packages.has(name) && !inner.startsWith(real + sep)) packages.set(name, inner)
    }
  }
}

async function declaredBy(folder: string): Promise<string[]> {
  try {
    const text = (await readFile(join(folder, 'package.json'), 'utf8')).replace(/^\uFEFF/, '')
    const { dependencies, optionalDependencies, peerDependencies } = JSON.parse(text) as Record<string, object>
    const names = Object.keys({ ...dependencies, ...optionalDependencies, ...peerDependencies })
    return names.filter((name) => /^(@[\w.-]+\/)?[\w-][\w.-]*$/.test(name))
  } catch {
    // a folder without a readable package.json declares nothing
    return []
  }
}

/** The real path of a package in the `node_modules` above a folder, as Node.js finds it. */
async function packageAbove(folder: string, name: string): Promise<string | undefined> {
  const above = dirname(folder)
  if (above === folder) return undefined
  const real = await realpath(join(above, 'node_modules', name)).catch(() => undefined)
  return real !== undefined && (await stat(real)).isDirectory() ? real : packageAbove(above, name)
}

async function packagesIn(modules: string): Promise<Map<string, string>> {
  const packages = new Map<string, string>()
  for (const name of await readdir(modules).catch(() => [])) {
    if (name === '.bin' || toolState.test(name) || secretName.test(name)) continue
    const inner = name.startsWith('@') ? await readdir(join(modules, name)) : undefined
    for (const each of inner?.map((last) => `${name}/${last}`) ?? [name]) {
      const real = await realpath(join(modules, each)).catch(() => undefined)
      // a broken link or a file: importing it fails in the original folder as well
      if (real !== undefined && (await stat(real)).isDirectory()) packages.set(each, real)
    }
  }
  return packages
}
