import type { Pool } from 'pg'
import type { Engine, EngineNotices, EngineSettings } from '../engine.js'
import { openThread } from '../thread/client.js'
import { configOf, type DatabasePool } from './address.js'
import { transactionsOf } from './transactions.js'
import { schemaOf } from './wire.js'

/**
 * Opens a queue on PostgreSQL. The engine runs in a thread with connections of its own, so neither a blocked event loop
 * nor an exhausted pool ends its lease. A pool that connects by functions cannot be copied to a thread. The engine then
 * runs in this one, and borrows the pool's connections.
 */
export async function openPostgres(source: string | DatabasePool, settings: EngineSettings): Promise<Engine> {
  const config = typeof source === 'string' ? { connectionString: source } : configOf(source)
  const engine = await (config === undefined
    ? openOnPool(source as Pool, settings)
    : openThread({ kind: 'postgres', config, settings }))
  const transactions = transactionsOf(schemaOf(settings.name), engine.notices as EngineNotices)
  return Object.assign(engine, { transactions })
}

async function openOnPool(pool: Pool, settings: EngineSettings): Promise<Engine> {
  const { PostgresEngine } = await import('./engine.js')
  // without a listener, an idle connection of the queue that breaks would end the process
  const ignore = (): void => undefined
  pool.on('error', ignore)
  return PostgresEngine.open(
    { forSteps: pool, forOthers: pool, end: async () => void pool.off('error', ignore) },
    settings,
  )
}
