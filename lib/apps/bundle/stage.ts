import { copyFile, mkdir, readdir, realpath, stat } from 'node:fs/promises'
import { basename, dirname, join, posix, sep } from 'node:path'
import { TelepathineError } from '../../common/errors.js'
import { pathFault } from '../../files/name.js'
import { archiveLimits } from './manifest.js'

/** Files and folders that are never deployed: secrets, repositories, leftovers. */
const leftOut = new RegExp(
  String.raw`^(\.(git|hg|svn|npmrc|yarnrc|yarnrc\.yml|netrc|env|env\..*|ssh|aws|DS_Store|telepathine)` +
    String.raw`|id_(rsa|dsa|ecdsa|ed25519)(\..*)?)$`,
)

/** Contents of a copy. */
export interface Staged {
  /** Paths of the files, sorted. */
  readonly files: readonly string[]
  /** Paths that were left out because they may be secret. */
  readonly leftOut: readonly string[]
  readonly bytes: number
}

/**
 * Copies an app's folder with `node_modules`, and replaces links by their targets. pnpm links to packages in a store,
 * where each finds its dependencies beside it. In the copy they move to the package's own `node_modules`.
 *
 * @throws TelepathineError `ERR_VALUE` for files that cannot be copied, `ERR_TOO_LARGE`
 */
export async function stage(folder: string, to: string, signal?: AbortSignal): Promise<Staged> {
  const staging = new Staging(to, signal)
  await staging.packageAt(await realpath(folder), '', new Map())
  return { files: staging.files.toSorted(), leftOut: staging.leftOut.toSorted(), bytes: staging.bytes }
}

/** Real paths of the packages that a folder of the copy can import, by name. */
type Found = ReadonlyMap<string, string>

class Staging {
  readonly files: string[] = []
  readonly leftOut: string[] = []
  bytes = 0
  readonly #to: string
  readonly #signal: AbortSignal | undefined

  constructor(to: string, signal: AbortSignal | undefined) {
    this.#to = to
    this.#signal = signal
  }

  /** Copies a package, and those of its dependencies that cannot yet be `found` from its place in the copy. */
  async packageAt(from: string, path: string, found: Found): Promise<void> {
    await this.#folder(from, path, [from], true)
    const needed = await dependenciesOf(from)
    const here = new Map(found)
    const missing = [...needed].filter(([name, real]) => found.get(name) !== real)
    for (const [name, real] of missing) here.set(name, real)
    for (const [name, real] of missing) await this.packageAt(real, posix.join(path, 'node_modules', name), here)
  }

  /** @param above real paths of the folders around this one; following a link to one of them would never end */
  async #folder(from: string, path: string, above: readonly string[], isPackage: boolean): Promise<void> {
    for (const name of await readdir(from)) {
      if (isPackage && name === 'node_modules') continue
      const inner = path === '' ? name : `${path}/${name}`
      if (leftOut.test(name)) {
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
          throw new TelepathineError('ERR_VALUE', `${inner} is a link to a folder around it: it cannot be packed`)
        }
        await this.#folder(real, inner, [...above, real], false)
      } else if (what.isFile()) {
        await this.#file(real, inner, what.size)
      } else {
        throw new TelepathineError('ERR_VALUE', `${inner} is neither a file nor a folder: it cannot be packed`)
      }
    }
  }

  async #file(real: string, path: string, size: number): Promise<void> {
    this.#signal?.throwIfAborted()
    const fault = pathFault(path) ?? archiveFault(path)
    if (fault !== undefined) throw new TelepathineError('ERR_VALUE', `${path} ${fault}: it cannot be packed`)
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
  return isCutOff ? 'has a line break and 100 bytes or more' : undefined
}

/** The packages in the `node_modules` of a package, and in a pnpm store those beside it. */
async function dependenciesOf(folder: string): Promise<Map<string, string>> {
  const own = await packagesIn(join(folder, 'node_modules'))
  const above = dirname(folder)
  const parent = basename(above).startsWith('@') ? dirname(above) : above
  const isStored = basename(parent) === 'node_modules' && parent.split(sep).includes('.pnpm')
  const beside = isStored ? await packagesIn(parent) : new Map<string, string>()
  for (const [name, real] of beside) if (real !== folder && !own.has(name)) own.set(name, real)
  return own
}

async function packagesIn(modules: string): Promise<Map<string, string>> {
  const packages = new Map<string, string>()
  for (const name of await readdir(modules).catch(() => [])) {
    // files of the package manager: links to programs, lists, stores
    if (name.startsWith('.')) continue
    const inner = name.startsWith('@') ? await readdir(join(modules, name)) : undefined
    for (const each of inner?.map((last) => `${name}/${last}`) ?? [name]) {
      const real = await realpath(join(modules, each)).catch(() => undefined)
      // a broken link or a file: importing it fails in the original folder as well
      if (real !== undefined && (await stat(real)).isDirectory()) packages.set(each, real)
    }
  }
  return packages
}
