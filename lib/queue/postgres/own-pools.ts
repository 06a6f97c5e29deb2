/** The only module that loads `pg`. Only the thread imports it, so a program without `pg` can be bundled. */
import type { Pool, PoolClient, PoolConfig } from 'pg'
import { aliveTimers } from '../../common/async/timers.js'
import { settledWithin } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import type { EngineSettings } from '../engine.js'
import { PostgresEngine } from './engine.js'
import { connectMsOf, statementMs } from './lane.js'

const log = createDebug('telepathine:queue')

/** The pool closes a connection after this idle time, and the server a little later. */
const idleMs = 10_000
const serverIdleMs = 15_000

/**
 * Lets the server end a connection that the network has dropped in silence. Otherwise such connections could fill a
 * connection limit, and none could open to end them. PostgreSQL 13 lacks the setting. A pooler makes up process
 * ids, so the shared sessions behind it stay as they are.
 */
function limitIdleTime(client: PoolClient, done: (error?: Error) => void): void {
  const text = `select set_config(name, '${serverIdleMs}', false) from pg_catalog.pg_settings
    where name = 'idle_session_timeout' and setting = '0' and pg_backend_pid() = $1`
  const statement = {
    text,
    values: [(client as { readonly processID?: number }).processID],
    query_timeout: statementMs,
  }
  // the statement rejects with the same error
  client.on('error', () => undefined)
  client.query(statement).then(() => done(), done)
}

/** Opens an engine with up to three connections of its own. @param config `defaults` are the main thread's of `pg` */
export async function open(
  { defaults, ...config }: PoolConfig & { readonly defaults?: object },
  settings: EngineSettings,
): Promise<PostgresEngine> {
  const { default: pg } = await import('pg')
  Object.assign(pg.defaults, defaults)
  const own = {
    fallback_application_name: 'telepathine',
    connectionTimeoutMillis: connectMsOf(config),
    keepAlive: true,
    idleTimeoutMillis: idleMs,
    verify: limitIdleTime,
  }
  // an idle connection that breaks is replaced by the next statement
  const poolOf = (): Pool => new pg.Pool({ ...config, ...own, max: 1 }).on('error', ({ message }) => log(message))
  const pools = { forLeases: poolOf(), forSteps: poolOf(), forOthers: poolOf() }
  const end = (): Promise<void> =>
    settledWithin(
      aliveTimers,
      statementMs,
      Object.values(pools).map((pool) => pool.end()),
    )
  return PostgresEngine.open({ ...pools, end }, settings)
}
