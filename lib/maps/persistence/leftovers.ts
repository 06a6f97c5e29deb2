/**
 * Removes files that contain no useful data. Errors are ignored, because a file that can't be read or removed only
 * wastes space.
 */
import type { Directory } from '../../common/disk/directory.js'
import { type FileSizes, isDamagedName, isDraft } from './files.js'
import { SavedFile } from './saved-file.js'

/**
 * Removes unfinished snapshot files (drafts) that still have the size recorded in `earlier`. If a process turns out to
 * be writing one of them, it writes its snapshot again.
 */
export async function removeIdleDrafts(directory: Directory, earlier: FileSizes): Promise<void> {
  const removeIfIdle = async (name: string): Promise<void> => {
    if ((await directory.sizeOf(name)) === earlier.get(name)) await directory.remove(name)
  }
  for (const name of earlier.keys()) if (isDraft(name)) await removeIfIdle(name).catch(() => undefined)
}

/**
 * Removes `.damaged` files whose only defect is an incomplete last frame. A directory written by 1.8.0 can contain
 * them, and their data has already been merged.
 */
export async function removeTornFiles(directory: Directory, cluster: string): Promise<void> {
  const removeIfTorn = async (name: string): Promise<void> => {
    const handle = await directory.open(name)
    const file = new SavedFile(name, handle)
    await file.scan(name, cluster).finally(() => handle.close())
    if (file.condition === 'torn') await directory.remove(name)
  }
  for (const name of await directory.list()) if (isDamagedName(name)) await removeIfTorn(name).catch(() => undefined)
}
