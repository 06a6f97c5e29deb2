import { readdir, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

/**
 * Reads the files of the dashboard by name. Resolves with none if it is not built.
 *
 * In the package, a module that contains the files replaces this one, so that bundlers include them. See
 * `build/bundle.ts`.
 */
export async function readPage(
  dir = fileURLToPath(new URL('../../dist/dashboard/', import.meta.url)),
): Promise<ReadonlyMap<string, Buffer>> {
  const names = await readdir(dir).catch((): string[] => [])
  const read = names.map(async (name): Promise<[string, Buffer]> => [name, await readFile(join(dir, name))])
  return new Map(await Promise.all(read))
}
