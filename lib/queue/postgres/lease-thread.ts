/** Only the lease thread imports this module, so an application without `pg` can still be bundled. */
import { LeaseKeeper, type LeaseState } from './lease-keeper.js'
import { createOwnSource } from './own-pools.js'

export interface LeaseThreadData {
  readonly kind: 'postgres'
  readonly config: object
  /** The `pg` defaults of the engine's thread. */
  readonly defaults: object | undefined
  readonly lease: LeaseState
}

export async function open({ config, defaults, lease }: LeaseThreadData): Promise<LeaseKeeper> {
  const { default: pg } = await import('pg')
  Object.assign(pg.defaults, defaults)
  return new LeaseKeeper(createOwnSource(pg, config), lease)
}
