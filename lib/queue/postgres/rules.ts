/** Reads and encodes the settings of job names: pause states, rate limits and concurrency limits. */
import type { ConcurrencyLimits, JobControls } from '../engine.js'
import { hasLimit } from '../groups.js'
import type { SqlClient } from './database.js'
import { type Hex, hexToString, toHex } from './wire.js'

type RuleRow = [service: Hex, isPaused: boolean, perSecond: number | null, limits: (number | null)[] | null]

export type RuleChange = Partial<ConcurrencyLimits & { readonly isPaused: boolean; readonly perSecond: number }>

export async function readJobControls(sql: SqlClient): Promise<JobControls> {
  const rows = await sql.pages<RuleRow>('rules', {})
  return {
    paused: new Set(rows.flatMap(([service, isPaused]) => (isPaused ? [hexToString(service)] : []))),
    limits: new Map(
      rows.flatMap(([service, , perSecond]) => (perSecond === null ? [] : [[hexToString(service), perSecond]])),
    ),
  }
}

export async function readConcurrencyLimits(sql: SqlClient): Promise<Map<string, ConcurrencyLimits>> {
  const found = new Map<string, ConcurrencyLimits>()
  for (const [service, , , stored] of await sql.pages<RuleRow>('rules', {})) {
    const limits = { concurrency: stored?.[0] ?? Infinity, groupConcurrency: stored?.[1] ?? Infinity }
    if (hasLimit(limits)) found.set(hexToString(service), limits)
  }
  return found
}

/** JSON omits the settings that are undefined, and turns Infinity into null, which removes a limit. */
export function toRuleArguments(service: string, change: RuleChange): object {
  const { isPaused, perSecond, concurrency, groupConcurrency } = change
  return {
    service: toHex(service),
    is_paused: isPaused,
    per_second: perSecond,
    concurrency,
    group_concurrency: groupConcurrency,
  }
}
