/** Reads the jobs of a queue by state. */
import type { Depth, EngineLists, ListedJob } from '../engine.js'
import { type Database, longStatementMs } from './database.js'
import { bytesOf, type Hex, textOf, toHex } from './wire.js'

type ListedRow = [token: string, bytes: Hex, position?: string, attempt?: number | null, due?: number | null, Hex?]

const long = { limitMs: longStatementMs }

export function listsOf(call: Database['call']): EngineLists {
  return {
    page: async (service, state, limit, from) => {
      const args = { service: toHex(service), state, limit: limit + 1, from: from?.split('-').map(Number) }
      const rows = await call<ListedRow>('list', args, long)
      return { jobs: rows.slice(0, limit).map(jobOf), next: rows.length > limit ? rows[limit - 1]?.[2] : undefined }
    },
    held: async (service) =>
      (await call<ListedRow>('list', { service: toHex(service), state: 'held' }, long)).map(jobOf),
  }
}

export async function depthsOf(call: Database['call']): Promise<Depth[]> {
  const rows = await call<[Hex, number, number, number, number]>('depths', {}, long)
  return rows.map(([name, waiting, delayed, running, dead]) => ({
    service: textOf(name),
    waiting,
    delayed,
    running,
    dead,
  }))
}

function jobOf([token, bytes, , attempt, due, outcome]: ListedRow): ListedJob {
  return {
    token,
    bytes: bytesOf(bytes),
    dueAt: due ?? undefined,
    ...(typeof attempt === 'number' && { attempts: attempt - 1 }),
    ...(outcome !== undefined && { outcome: bytesOf(outcome) }),
  }
}
