/** Helpers for plain queries about jobs. */
import type { SqlClient } from './database.js'

/** With misleading statistics the planner would scan or sort the whole table. These settings force the indexes. */
const plannerSettings = ['enable_seqscan', 'enable_bitmapscan', 'enable_sort', 'enable_incremental_sort', 'jit']
  .map((name) => `set local ${name} = off;`)
  .join(' ')

/** Runs a query that returns a single JSON column, and parses each row. */
export async function selectJSON<Row>({ select }: SqlClient, kind: string, query: string): Promise<Row[]> {
  const rows = await select(
    kind,
    `${plannerSettings} set local bytea_output = hex; select it::text from (${query}) found(it)`,
  )
  return rows.map(([json]) => JSON.parse(String(json)) as Row)
}

/**
 * Encodes a string as an SQL expression of type `bytea`, because a query with several statements can't have parameters.
 */
export function byteaLiteral(text: string): string {
  return `decode('${Buffer.from(text).toString('hex')}', 'hex')`
}
