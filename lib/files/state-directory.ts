/** Locates and checks the directory that holds a receiver's journal, trash and conflict files. */
import { existsSync } from 'node:fs'
import { mkdir, unlink, writeFile } from 'node:fs/promises'
import { homedir } from 'node:os'
import { isAbsolute, join, resolve, sep } from 'node:path'
import { checkPath } from '../common/disk/paths.js'
import { explainWriteError } from '../common/disk/unwritable.js'
import { TelepathineError } from '../common/errors.js'
import { isDiskFull } from './shared-directory.js'
import { tempPathIn } from './temp-files.js'

/**
 * Validates the environment variable that selects the default state directory.
 *
 * @throws TelepathineError `ERR_OPTION`
 */
export function checkDefaultStateDirectory(): void {
  const variable = ['XDG_STATE_HOME', 'LOCALAPPDATA'].find((name) => process.env[name])
  if (variable !== undefined) checkPath(variable, process.env[variable])
}

/** Returns the default state directory. Throws if there is no home directory. */
export function defaultStateDirectory(): string {
  const { XDG_STATE_HOME: state, LOCALAPPDATA: local } = process.env
  const directory = join(state || local || join(homedir(), '.local', 'state'), 'telepathine')
  // With an empty HOME, the journal would end up in the working directory.
  if (!state && !isAbsolute(directory)) throw new Error('there is no home directory')
  return directory
}

/**
 * Creates the state directory of `syncedDir`, and checks that it is writable. A full disk passes, because syncing
 * deletions may be what frees it.
 *
 * @throws Rejects with `ERR_OPTION`.
 */
export async function assertStateIsWritable(syncedDir: string, stateDirectory: string | undefined): Promise<void> {
  let directory = stateDirectory
  try {
    directory ??= defaultStateDirectory()
    // Don't create the synced directory as a side effect, because it would get the state directory's mode.
    if (!existsSync(syncedDir) && join(resolve(directory), sep).startsWith(join(syncedDir, sep))) return
    await mkdir(directory, { recursive: true, mode: 0o700 })
    const probe = tempPathIn(directory)
    await writeFile(probe, '', { flag: 'wx' })
    await unlink(probe)
  } catch (cause) {
    if (isDiskFull(cause)) return
    const issue = `the state directory of ${syncedDir} must be writable, got ${directory ?? 'none'}`
    const remedy = 'set the stateDirectory option to a writable directory outside the synced one'
    throw new TelepathineError('ERR_OPTION', `${issue} (${explainWriteError(cause)}): ${remedy}`, { cause })
  }
}
