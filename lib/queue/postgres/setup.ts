import type { PoolClient } from 'pg'
import { formatFault } from '../../common/disk/stored.js'
import { TelepathineError } from '../../common/errors.js'
import { codeOf, messageOf } from '../../common/thrown.js'
import { schemaSql } from './schema.js'
import { schemaOf } from './wire.js'

const serverVersionMin = 13
const insufficientPrivilege = '42501'

/**
 * Creates the schema of a queue unless it exists, and checks its format. Of several processes that create it at once,
 * one succeeds. The others wait for its commit, fail, and find the schema. Resolves to `Database.isStrict`.
 */
export async function setUp(client: PoolClient, name: string): Promise<boolean> {
  const schema = schemaOf(name)
  const rowOf = async (text: string, values: unknown[] = []): Promise<readonly (string | null)[]> =>
    (await client.query<string[]>({ text, values, rowMode: 'array' })).rows[0] ?? []
  // `to_regclass` may answer from a cache that lacks the newest tables
  const exists = async (): Promise<boolean> => {
    const text = `select tablename::text from pg_catalog.pg_tables where schemaname = $1 and tablename = 'format'`
    return (await rowOf(text, [schema.slice(1, -1)])).length > 0
  }

  const [version, isolation] = await rowOf(
    `select current_setting('server_version'), current_setting('transaction_isolation')`,
  )
  if (Number.parseInt(String(version), 10) < serverVersionMin) {
    throw new TelepathineError('ERR_QUEUE', `PostgreSQL must have version ${serverVersionMin} or later, got ${version}`)
  }
  try {
    // statements in one message are one transaction
    if (!(await exists())) await client.query(schemaSql(name))
  } catch (error) {
    if (codeOf(error) === insufficientPrivilege) throw notCreated(name, error)
    if (!(await exists().catch(() => false))) throw error
  }
  const [format, release] = await rowOf(`select format::text, release from ${schema}.format order by 1 desc`)
  const fault = formatFault('database', { format: format === undefined ? null : Number(format), release })
  if (fault !== undefined) throw new TelepathineError('ERR_QUEUE', `the schema ${schema} ${fault}`)
  return isolation !== 'read committed'
}

function notCreated(name: string, cause: unknown): TelepathineError {
  const remedy = `let the owner of the database run the SQL that "telepathine sql ${name}" prints`
  const message = `PostgreSQL: the schema ${schemaOf(name)} cannot be created (${messageOf(cause)}): ${remedy}`
  return new TelepathineError('ERR_QUEUE', message, { cause })
}
