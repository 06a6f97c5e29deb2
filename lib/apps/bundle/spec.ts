import { realpath, stat } from 'node:fs/promises'
import { join, sep } from 'node:path'
import { TelepathineError } from '../../common/errors.js'
import { refuse } from '../../common/arguments.js'
import { checkChoice, checkInteger, OptionReader } from '../../common/options.js'
import { readSettings } from '../../common/disk/settings.js'

/** Settings of an app: the field `telepathine` in the package.json of its folder. */
export interface AppConfig {
  /**
   * Tasks at a time; 1 to 10,000, default 32. With 1, a message that a listening app sends outside a task's context
   * answers the running task.
   */
  readonly concurrency: number
  /** Tasks that may wait on each peer; 0 to 100,000, default 1,024. */
  readonly queue: number
  /** Heap limit in MiB, beyond which the app crashes; 16 to 65,536, default 512. */
  readonly memoryMB: number
  /** Milliseconds without a further answer that end a stream; 0: never. Default 2,000. */
  readonly idleMS: number
  /** Serialization of messages: `json` as in `fork()`; `advanced` keeps Buffer, Map and Date. */
  readonly serialization: 'json' | 'advanced'
}

/** An app that was found in a folder. */
export interface AppSpec {
  /** `folder/worker`. */
  readonly name: string
  /** Path of the program. */
  readonly file: string
  /** The app's folder, which is the working directory. */
  readonly folder: string
  /** Settings from its `package.json`. */
  readonly config: AppConfig
  /** Deployed version; undefined for an app of the peer's own folder. */
  readonly version: number | undefined
}

const namePattern = /^[\w-][\w.-]{0,99}\/[\w-][\w.-]{0,99}$/
const packageBytesMax = 1 << 20

/** Whether a value is the name of an app: `folder/worker`. */
export function isAppName(name: unknown): name is string {
  return typeof name === 'string' && namePattern.test(name)
}

/** The folder in the name of an app. */
export function folderOf(app: string): string {
  return app.slice(0, app.indexOf('/'))
}

/**
 * Checks the name of an app: `folder/worker`.
 *
 * @throws TelepathineError `ERR_KEY`
 */
export function checkAppName(name: unknown): string {
  if (isAppName(name)) return name
  const allowed = 'folder/worker, of letters, digits, dot, dash and underscore, neither with a dot in front'
  throw refuse('app', name, allowed, 'ERR_KEY')
}

/**
 * Finds the program of an app and its settings. The name may omit the file extension.
 *
 * @param folder the app's folder, with its package.json and node_modules
 * @throws TelepathineError `ERR_KEY` if the folder has no such program, `ERR_OPTION` for an invalid package.json
 */
export async function findApp(name: string, folder: string, version?: number): Promise<AppSpec> {
  const worker = checkAppName(name).split('/')[1] ?? ''
  const home = await realpath(folder).catch(() => undefined)
  const candidates = home === undefined ? [] : ['', '.js', '.cjs', '.mjs'].map((ending) => join(home, worker + ending))
  for (const candidate of [...candidates, ...(home ? [join(home, worker, 'index.js')] : [])]) {
    const file = await realpath(candidate).catch(() => undefined)
    if (home === undefined || file === undefined || !(await stat(file)).isFile()) continue
    if (!file.startsWith(home + sep)) break
    return { name, file, folder: home, config: await readConfig(home), version }
  }
  throw new TelepathineError('ERR_KEY', `${folder} must contain ${worker}, ${worker}.js, .cjs or .mjs`)
}

async function readConfig(folder: string): Promise<AppConfig> {
  const path = join(folder, 'package.json')
  const found = await stat(path).catch(() => undefined)
  if (!found) return checkConfig({})
  if (found.size > packageBytesMax) throw new TelepathineError('ERR_OPTION', `${path} is too large`)
  try {
    const part = (content: unknown): unknown => (content as { telepathine?: unknown }).telepathine
    return checkConfig((await readSettings(path, part)) ?? {})
  } catch (error) {
    if (error instanceof TelepathineError) throw error
    throw new TelepathineError('ERR_OPTION', `${path} cannot be read: ${(error as Error).message}`, { cause: error })
  }
}

/** Checks the settings and adds defaults. */
function checkConfig(given: object): AppConfig {
  const { concurrency, queue, memoryMB, idleMS, serialization } = configKeys.read({ ...given })
  return {
    concurrency: checkInteger('package.json: telepathine.concurrency', concurrency ?? 32, 1, 10_000),
    queue: checkInteger('package.json: telepathine.queue', queue ?? 1_024, 0, 100_000),
    memoryMB: checkInteger('package.json: telepathine.memoryMB', memoryMB ?? 512, 16, 65_536),
    idleMS: checkInteger('package.json: telepathine.idleMS', idleMS ?? 2_000, 0, 86_400_000),
    serialization: checkChoice('package.json: telepathine.serialization', serialization ?? 'json', serializations),
  }
}

const serializations = ['json', 'advanced'] as const
const configKeys = new OptionReader<Partial<AppConfig>>(
  ['concurrency', 'queue', 'memoryMB', 'idleMS', 'serialization'],
  { source: 'package.json', path: 'telepathine' },
)
