/** The only module that loads `pg`. Only the thread imports it, so a program without `pg` can be bundled. */
import type { Pool, PoolConfig } from 'pg'
import { aliveTimers } from '../../common/async/timers.js'
import { settledWithin } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import type { EngineSettings } from '../engine.js'
import { connectionsMax, statementMs } from './database.js'
import { PostgresEngine } from './engine.js'

const log = createDebug('telepathine:queue')

/** Opens an engine with up to three connections of its own. */
export async function open(config: PoolConfig, settings: EngineSettings): Promise<PostgresEngine> {
  const { default: pg } = await import('pg')
  const own = { fallback_application_name: 'telepathine', connectionTimeoutMillis: statementMs, keepAlive: true }
  // an idle connection that breaks is replaced by the next statement
  const poolOf = (max: number): Pool =>
    new pg.Pool({ ...config, ...own, max }).on('error', ({ message }) => log(message))
  const [forSteps, forOthers] = [poolOf(1), poolOf(connectionsMax)]
  const end = (): Promise<void> => settledWithin(aliveTimers, statementMs, [forSteps.end(), forOthers.end()])
  return PostgresEngine.open({ forSteps, forOthers, end }, settings)
}
