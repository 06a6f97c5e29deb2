/**
 * Stateful virtual actors: one live object in the cluster per room, session or account.
 *
 * @packageDocumentation
 */
export { defineEntity } from './definition.js'
export { Entities } from './entities.js'
export type { EntityStats } from '../work/routing/entity-stats.js'
export type {
  CloseReason,
  EntitiesOptions,
  Entity,
  EntityCall,
  EntityCallOptions,
  EntityDefinition,
  EntityEvents,
  EntityKeys,
  EntityKeysOptions,
  EntityMethods,
  EntityStub,
  EntityType,
  ListenOptions,
  StoredEntity,
} from './types.js'
