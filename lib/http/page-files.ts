import { readdir, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

/**
 * Reads the dashboard's files, keyed by file name. Resolves with an empty map if the dashboard has not been built.
 *
 * In the published package, this module is replaced by one that embeds the files, so that bundlers include them. See
 * `build/bundle.ts`.
 */
export async function readPage(
  dir = fileURLToPath(new URL('../../dist/dashboard/', import.meta.url)),
): Promise<ReadonlyMap<string, Buffer>> {
  const names = await readdir(dir).catch((): string[] => [])
  const read = names.map(async (name): Promise<[string, Buffer]> => [name, await readFile(join(dir, name))])
  return new Map(await Promise.all(read))
}
