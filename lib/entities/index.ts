/**
 * Entities: one live object for each room, session or account in the cluster.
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
