/**
 * Removes files that contain no useful data. Errors are ignored, because a file that can't be read or removed only
 * wastes space.
 */
import type { Directory } from '../../common/disk/directory.js'
import { type FileSizes, isDamagedName, isDraft } from './files.js'
import { SavedFile } from './saved-file.js'

/**
 * Removes the drafts whose size hasn't changed since `earlier`. If a process is still writing one of them, it starts
 * over.
 */
export async function removeIdleDrafts(directory: Directory, earlier: FileSizes): Promise<void> {
  const removeIfIdle = async (name: string): Promise<void> => {
    if ((await directory.sizeOf(name)) === earlier.get(name)) await directory.remove(name)
  }
  for (const name of earlier.keys()) if (isDraft(name)) await removeIfIdle(name).catch(() => undefined)
}

/** Removes the files that release 1.8.0 merged, but kept as `.damaged` only because their last frame is incomplete. */
export async function removeTornFiles(directory: Directory, cluster: string): Promise<void> {
  const removeIfTorn = async (name: string): Promise<void> => {
    const handle = await directory.open(name)
    const file = new SavedFile(name, handle)
    await file.scan(name, cluster).finally(() => handle.close())
    if (file.condition === 'torn') await directory.remove(name)
  }
  for (const name of await directory.list()) if (isDamagedName(name)) await removeIfTorn(name).catch(() => undefined)
}
