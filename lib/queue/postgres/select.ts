/** Plain queries about jobs. They need no function, so they work with each version of the schema. */
import type { SqlClient } from './database.js'

/** With misleading statistics the planner would scan or sort the whole table. These settings force the indexes. */
const plannerSettings = ['enable_seqscan', 'enable_bitmapscan', 'enable_sort', 'enable_incremental_sort', 'jit']
  .map((name) => `set local ${name} = off;`)
  .join(' ')

/** Runs a query whose one column is JSON. */
export async function selectJSON<Row>({ select }: SqlClient, kind: string, query: string): Promise<Row[]> {
  const rows = await select(
    kind,
    `${plannerSettings} set local bytea_output = hex; select it::text from (${query}) found(it)`,
  )
  return rows.map(([json]) => JSON.parse(String(json)) as Row)
}

/** A text as an expression of type `bytea`. A query with several statements cannot have parameters. */
export function byteaLiteral(text: string): string {
  return `decode('${Buffer.from(text).toString('hex')}', 'hex')`
}
