/** The only module that loads `pg`. Only the thread imports it, so a program without `pg` can be bundled. */
import type { Pool, PoolConfig } from 'pg'
import { aliveTimers } from '../../common/async/timers.js'
import { settledWithin } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import type { EngineSettings } from '../engine.js'
import { PostgresEngine } from './engine.js'
import { connectMsOf, statementMs } from './lane.js'

const log = createDebug('telepathine:queue')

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
