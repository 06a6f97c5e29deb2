/**
 * Ties a directory to the first queue name that opens it, because its keys don't include the name. The name is a row in
 * the database, so concurrent opens agree on it, a crash can't tear it, and every backup or copy includes it.
 */
import type { EmbeddedHost } from '../embedded/engine.js'
import { EmbeddedJobStore } from '../embedded/job-store.js'

const nameKey = ['name']

/**
 * Stores `name` if the directory has no name yet, and resolves to the directory's name.
 *
 * @throws Rejects with `ERR_QUEUE` if the directory has an unknown format, or with a disk error.
 */
export async function claimQueueName(host: EmbeddedHost, name: string): Promise<string> {
  const { table } = host
  const readName = (): string | undefined => table.get(nameKey) as string | undefined
  let stored: string | undefined
  host.refresh()
  try {
    new EmbeddedJobStore(table).checkFormat()
    stored = readName()
  } finally {
    host.releaseSnapshot?.()
  }
  if (stored !== undefined) return stored
  await host.transaction(() => {
    stored = readName()
    if (stored === undefined) table.put(nameKey, name)
  })
  return stored ?? name
}
