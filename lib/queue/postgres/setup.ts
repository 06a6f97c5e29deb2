import { createDebug } from '../../common/debug.js'
import { formatErrorMessage } from '../../common/disk/stored.js'
import { TelepathineError } from '../../common/errors.js'
import { errorCodeOf, errorMessage } from '../../common/thrown.js'
import { ignorePermissionError, insufficientPrivilegeCode, type Query } from './connection.js'
import { schemaSql } from './schema.js'
import { initialRowsSql } from './sql/restoring.js'
import { functionsVersion, type SchemaInfo, quotedSchemaName } from './wire.js'

const log = createDebug('telepathine:queue')

const minServerVersion = 13
/**
 * Maximum attempts to run the migration. Release 1.2.0 creates its schema without taking the migration lock, so it can
 * make the first attempt fail. The second attempt then upgrades that schema.
 */
const maxMigrationAttempts = 2
/**
 * Sets a short lock timeout for optional upgrades, so that they don't wait for a migration tool's transaction, which
 * may stay open for a long time.
 */
const shortLockTimeoutSql = "set local lock_timeout = '1s';\n"

/**
 * Creates or upgrades a queue's schema. If the upgrade fails, the process uses the functions that are already
 * installed. Also resolves to whether the default isolation level is stricter than `read committed`.
 */
export async function setUpSchema(query: Query, name: string): Promise<[SchemaInfo, hasStricterIsolation: boolean]> {
  const schema = quotedSchemaName(name)
  const [[server, isolation] = []] = await query(
    `select current_setting('server_version'), current_setting('transaction_isolation')`,
  )
  if (Number.parseInt(String(server), 10) < minServerVersion) {
    throw new TelepathineError('ERR_QUEUE', `PostgreSQL must be version ${minServerVersion} or later, got ${server}`)
  }
  const hasStricterIsolation = isolation !== 'read committed'

  let version = await getInstalledVersion(query, schema)
  const hasRows = version === 0 || (await checkFormat(query, schema))
  let failure: unknown
  for (let tries = 0; version < functionsVersion && tries < maxMigrationAttempts; tries++) {
    failure = await query((version > 1 ? shortLockTimeoutSql : '') + schemaSql(name)).then(
      () => undefined,
      (error: unknown) => error,
    )
    version = await getInstalledVersion(query, schema).catch((error: unknown) => Promise.reject(failure ?? error))
    if (errorCodeOf(failure) === insufficientPrivilegeCode) break
  }
  if (version === 0)
    throw errorCodeOf(failure) === insufficientPrivilegeCode ? schemaCreationError(name, failure) : failure
  if (!hasRows) await query(`set transaction isolation level read committed; ${initialRowsSql.replaceAll('@', schema)}`)

  if (version === 1) return [{ schema, version, upgradeError: errorMessage(failure) }, hasStricterIsolation]
  if (version < functionsVersion) log('%s keeps the functions of version %d: %O', schema, version, failure)
  const [[place] = []] = await query(`select it #>> '{}' from ${schema}.place_${version}(null, null) it`)
  return [{ schema, version, place: place ?? undefined }, hasStricterIsolation]
}

/**
 * Resolves to the version of the newest installed functions that this release can call, or to 0 if there is no schema.
 */
async function getInstalledVersion(query: Query, schema: string): Promise<number> {
  const inCatalog = `select proname::text
    from pg_catalog.pg_proc join pg_catalog.pg_namespace it on it.oid = pronamespace
    where nspname = $1 and proname ~ '^(step|call_[0-9]+)$'`
  const byName = `select name
    from (select 'step' union select 'call_' || generate_series(2, ${functionsVersion})) it(name)
    where to_regproc($1 || '.' || name) is not null`
  // Prefer the catalog, because `to_regproc` may use a cache that doesn't have the newest functions yet.
  const rows = (await ignorePermissionError(query(inCatalog, [schema.slice(1, -1)]))) ?? (await query(byName, [schema]))
  const versions = rows.map(([name]) => (name === 'step' ? 1 : Number(name?.slice('call_'.length))))
  return Math.max(0, ...versions.filter((version) => version <= functionsVersion))
}

/**
 * Rejects if the tables have the format of a later release. Resolves to false if the `format` table is empty, as after
 * a truncation.
 */
async function checkFormat(query: Query, schema: string): Promise<boolean> {
  const [[format, release] = []] = await query(
    `select format::text, release from ${schema}.format it order by it.format desc`,
  )
  if (format === undefined) return false
  const formatError = formatErrorMessage('database', { format: Number(format), release })
  if (formatError !== undefined) throw new TelepathineError('ERR_QUEUE', `the schema ${schema} ${formatError}`)
  return true
}

function schemaCreationError(name: string, cause: unknown): TelepathineError {
  const remedy = `have the database owner run the SQL that "telepathine sql ${name}" prints`
  const schema = quotedSchemaName(name)
  const message = `PostgreSQL: the schema ${schema} cannot be created (${errorMessage(cause)}): ${remedy}`
  return new TelepathineError('ERR_QUEUE', message, { cause })
}
