/** Removes files that hold no data of value. A file that can't be read or removed only costs space, so it stays. */
import type { Directory } from '../../common/disk/directory.js'
import { type FileSizes, isDamagedName, isDraft } from './files.js'
import { SavedFile } from './saved-file.js'

/** Removes the drafts that still have their earlier size. If one does have a writer, that writer starts again. */
export async function removeIdleDrafts(directory: Directory, earlier: FileSizes): Promise<void> {
  const removeIfIdle = async (name: string): Promise<void> => {
    if ((await directory.sizeOf(name)) === earlier.get(name)) await directory.remove(name)
  }
  for (const name of earlier.keys()) if (isDraft(name)) await removeIfIdle(name).catch(() => undefined)
}

/** Removes the files that 1.8.0 merged, but kept as damaged only because their last frame is torn. */
export async function removeTornFiles(directory: Directory, cluster: string): Promise<void> {
  const removeIfTorn = async (name: string): Promise<void> => {
    const handle = await directory.open(name)
    const file = new SavedFile(name, handle)
    await file.scan(name, cluster).finally(() => handle.close())
    if (file.condition === 'torn') await directory.remove(name)
  }
  for (const name of await directory.list()) if (isDamagedName(name)) await removeIfTorn(name).catch(() => undefined)
}
