/** Reads the jobs of a queue by state. */
import type { QueueDepth, EngineLists, ListedJob } from '../engine.js'
import type { Database } from './database.js'
import type { JobLookups } from './lookups.js'
import { hexToBytes, type Hex, hexToString, toHex } from './wire.js'

type ListedRow = [token: string, bytes: Hex, position?: string, attempt?: number | null, due?: number | null, Hex?]

export function createLists(pages: Database['pages'], lookups: JobLookups): Omit<EngineLists, 'survey'> {
  return {
    lastError: (token) => lookups.lastError(token),
    page: async (service, state, limit, from, options) => {
      if (options?.isNewestFirst === true) return lookups.newestDead(service, limit, from)
      const args = { service: toHex(service), state, limit: limit + 1, from: from?.split('-').map(Number) }
      const rows = await pages<ListedRow>('list', args)
      return {
        jobs: rows.slice(0, limit).map(toListedJob),
        next: rows.length > limit ? rows[limit - 1]?.[2] : undefined,
      }
    },
    held: async (service) => {
      const rows = await pages<ListedRow>('list', { service: toHex(service), state: 'held' })
      // Remove duplicates. Pages are ordered by the `holder` column, so a job can appear twice if that column changes
      // between two pages.
      const byToken = new Map(rows.map((row) => [row[0], row]))
      return [...byToken.values()]
        .sort(([, , one = 0], [, , other = 0]) => Number(one) - Number(other))
        .map(toListedJob)
    },
  }
}

export async function readDepths(pages: Database['pages']): Promise<QueueDepth[]> {
  const rows = await pages<[Hex, number, number, number, number]>('depths', {})
  const sums = new Map<Hex, number[]>()
  for (const [name, ...counts] of rows)
    sums.set(
      name,
      counts.map((count, at) => count + (sums.get(name)?.[at] ?? 0)),
    )
  return [...sums].map(([name, [waiting = 0, delayed, running, dead]]) => ({
    service: hexToString(name),
    waiting,
    delayed,
    running,
    dead,
  }))
}

function toListedJob([token, bytes, , attempt, due, outcome]: ListedRow): ListedJob {
  return {
    token,
    bytes: hexToBytes(bytes),
    dueAt: due ?? undefined,
    ...(typeof attempt === 'number' && { attempts: attempt - 1 }),
    ...(outcome !== undefined && { outcome: hexToBytes(outcome) }),
  }
}
